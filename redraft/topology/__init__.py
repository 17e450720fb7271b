"""The cluster's metadata (members, groups, slots and users), and pure functions that change it.

Start with `records` for the data and `state` for the state machine.
"""
