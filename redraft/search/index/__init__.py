"""The in-memory data structures of one index, which know nothing of replicas or nodes.

Each document has a row number, and sets of rows are Roaring bitmaps.  Start with `index.py`, then read
`evaluation.py`.
"""
