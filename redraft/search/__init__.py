"""Secondary indexes over hashes and JSON documents, and the `FT.*` commands.

An index is a cache of one replica's keys, and a query brings it up to date before reading it.  Only the
definitions are replicated.  docs/internals/search.md has the rules.
"""
