"""A search of the groups' state machines alone, without Raft, nodes or a network.

An entry costs a small fraction of what it costs in a cluster, so transactions, migrations, splits, snapshots
and checkpoints can overlap all the time.  Small generators take the place of coordinators and leaders.
"""
