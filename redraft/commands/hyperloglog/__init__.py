"""HyperLogLogs, which are stored as strings in Redis's format.  Start with `sketch`."""
