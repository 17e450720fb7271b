"""Writing, sending and receiving snapshots, and compacting the log behind them.

Start with `snapshot_scheduler`.  The two ends of a transfer are `snapshot_sender` and `snapshot_receiver`.
docs/internals/snapshots.md explains the design.
"""
