"""A node: hosts the replicas of many Raft groups, routes requests to them and talks to its peers.

The node's logic is synchronous and does no I/O, so the simulator can run it as well as the real `driver`.
Start with `node`, which receives all inputs, and `flush_cycle`, which acts on them.  `parts` assembles the
components, and `node_api` is what the front end sees.
"""
