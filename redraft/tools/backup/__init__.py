"""Backups of a cluster: taken over the client port, replayed without a cluster, restored into a new one.

Start with `manifest.py` for the files, and then read `download.py`, `state.py` and `restore.py`.
"""
