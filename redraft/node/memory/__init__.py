"""The memory budget of a node, and the caches that share it."""
