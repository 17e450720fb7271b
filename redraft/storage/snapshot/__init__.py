"""Snapshots: their format, their files, and the worker thread that writes them."""
