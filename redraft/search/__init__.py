"""Secondary indexes over hashes and JSON documents, and the `FT.*` commands.

An index is a cache of one replica's keys, and a query brings it up to date before reading it.  Only the index
definitions are replicated.  docs/internals/search.md explains the guarantees.

Long loops call a `pause` argument, which yields to the node's other work when the time slice is used up.

Start with `commands.py`, and follow a query through `cluster/groups.py` and `cluster/group_query.py` to
`index/evaluation.py`.
"""
