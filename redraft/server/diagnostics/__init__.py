"""Statistics, SLOWLOG, LATENCY, MONITOR and the audit log.  Start with `command_stats`."""
