"""Lua scripts and functions.  The client's node runs them, and the groups store their writes.

Start with `runner`, and then read `host`.
"""
