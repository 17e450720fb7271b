"""Tests of compatibility with earlier releases.

This package checks releases 0.1 to 0.9.  Their log entries must give the same replies and digests
today, their data directories must open on every engine, and their backups must restore.  Campaigns also run
their nodes beside today's.  The tests take each release's code from the Git history.

After a release, add its commit to `release.py`, its new types to `support/contents.py`, and its number to
`test_rolling_upgrade.py`.  List its directories in `write_data_directories.py`, and run that module with
their names.  Give the new examples of its manual a place in `scenes.py`, and their count to `what_worked.py`.
"""
