"""The subcommands that run nodes: `redraft server`, its supervisor, and `redraft local`.

Start with `wiring.py`, which builds a node from its parts.
"""
