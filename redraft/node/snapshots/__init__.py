"""Writing, sending and receiving snapshots, and compacting the log behind them."""
