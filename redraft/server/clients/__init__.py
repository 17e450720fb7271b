"""Client connections: their sockets, pipelines, waits and memory limits.  Start with `connection`."""
