"""Snapshots: their format, their files, and the worker thread that writes them.

Start with `format`, and then read `store`.
"""
