"""JSON documents, with the commands of RedisJSON.

Start with `pieces`, which defines how a document is stored, and then `document`, which the handlers use.
"""
