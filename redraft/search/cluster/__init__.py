"""Keeps the indexes of a node's replicas fresh, and runs each query in all groups."""
