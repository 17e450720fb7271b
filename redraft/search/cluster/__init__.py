"""Keeps the indexes of a node's replicas up to date, and runs each query in all groups.

Start with `live_index.py` for updates, and with `groups.py` for queries.
"""
