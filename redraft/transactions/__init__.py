"""The coordinator's side of commands and transactions whose keys are in several groups, and of scripts.

Start with `coordinator`, which chooses a strategy, and `commit`, which runs the atomic commit protocol.  The
groups' side is `redraft.replica.state.group_transactions`, and docs/internals/transactions.md explains the
design.
"""
