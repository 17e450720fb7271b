"""FT.AGGREGATE, which runs on the client's node over the merged hits of all groups.

Start with `execution.py`.
"""
