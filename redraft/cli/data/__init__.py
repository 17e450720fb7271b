"""The subcommands that back up, restore, import, export, watch and verify data.

They parse options and print results, while `redraft.tools` does the work.  Start with `backup.py`.
"""
