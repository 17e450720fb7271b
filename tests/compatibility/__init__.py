"""Tests of compatibility with earlier releases.

This package checks releases 0.1 to 0.9.  Their log entries must give the same replies and digests today,
their data directories must open on every engine, and their backups must restore.  Their clusters must start
with today's code after all nodes were killed.  Only the previous release runs beside today's nodes.  The
tests take each release's code from the Git history.

After a release, add its commit to `release.py`, and its new types to `support/contents.py`.  The tests of
mixed clusters follow `FLOOR_RELEASE` when the floor rises.  List the release's directories in
`write_data_directories.py`, and run that module with their names.  Give the new examples of its manual a
place in `scenes.py`, and their count to `what_worked.py`.
"""
