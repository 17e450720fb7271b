"""The expression language of an aggregation's steps and of an index's FILTER.

Start with `compiler.py`.
"""
