"""Communication between nodes outside the Raft logs: heartbeats, pub/sub and queries.

Start with `peer_links`, through which all messages are sent, and then `heartbeat`.
"""
