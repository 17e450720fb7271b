"""Real nodes in one process, over a fake network, disk and clock."""
