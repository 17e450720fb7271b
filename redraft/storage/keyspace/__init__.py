"""A group's replicated state: its keys, the slots that it owns, and its votes on transactions.

Start with `keyspace`, through which every command handler reads and writes.
"""
