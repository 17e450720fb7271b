"""The command line: its flags and subcommands, and the only code that wires all layers together.

Start with `main.py`, which lists the subcommands.  `serve/wiring.py` assembles a running node.
"""
