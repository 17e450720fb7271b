"""Moves keys between a running cluster and RDB files, append-only files or live Redis servers.

Start with `target.py`, which makes an import resumable, and then read `file_import.py` or `live_import.py`.
"""
