"""The coordinator's side of commands and transactions whose keys are in several groups, and of scripts.

Start with `coordinator`, which chooses a way for each attempt.  Each folder uses only those below it:

    jobs         where and when scripts and commands that combine keys run, and how they are committed
    workspace    the private view of all keys on which they run
    reads        reads that each group executes for its own keys
    divided      writes that each group executes for its own keys
    commit       the atomic commit protocol
    scripting    the Lua interpreter
    batching     the queues, and what decides who shares a batch
    requests     what is asked of a coordinator, and the possible outcomes

The groups' side is `redraft.replica.state.group_transactions`, and docs/internals/transactions.md explains
the design.
"""
