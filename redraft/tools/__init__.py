"""Programs that work on a cluster from outside, as its clients.

Start with `client.py`, the connection that they share.  Their command lines are in `redraft.cli`.
"""
