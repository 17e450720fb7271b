"""The Redis-compatible Lua environment for scripts and functions.

Start with `interpreter`, and then `lua/main.lua`.  This package knows nothing of keys or the cluster.
"""
