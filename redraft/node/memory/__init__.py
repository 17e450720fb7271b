"""A node's memory budget and the caches that share it.  Start with `memory_budget`."""
