"""Files of committed log entries outside the data directory, for the log archive and for backups.

Start with `frames` for the file format and `layout` for the directory structure.
"""
