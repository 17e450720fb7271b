"""What a node records of its own clients' commands: statistics, SLOWLOG, LATENCY and MONITOR."""
