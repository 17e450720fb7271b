"""Networking: the event loop that drives all sockets, and the protocol between nodes.

Start with `reactor`, the event loop.  `peers` establishes connections with a `handshake`, and each `link`
then carries messages encoded as `frames`.  docs/internals/peer-protocol.md explains the design.
"""
