"""The Raft consensus core, which does no I/O and takes time and randomness as arguments.

Start with `core`, whose `Raft` is one group's replica on one node, and then read `state`.  `liveness` has the
heartbeats that all groups of a node share.
"""
