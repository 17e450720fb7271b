"""A standby cluster: following a primary one, and taking its place."""
