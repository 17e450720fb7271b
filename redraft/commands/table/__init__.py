"""The command table, from which all facts about commands are derived.

Each data type defines its rows in its own `table.py`, and this package defines the rest.  Start with
`all_commands`, which collects them.
"""
