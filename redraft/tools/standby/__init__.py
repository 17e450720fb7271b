"""Keeps a standby cluster in sync with a primary cluster, and promotes it.

Start with `following.py`.  The process that copies the data is the *replicator*.  It registers as the
standby's *owner*, the only client that may write.  docs/internals/standby.md explains how nodes enforce this.
"""
