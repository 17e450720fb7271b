"""How data is kept: keys and their engines, the log, snapshots and archives."""
