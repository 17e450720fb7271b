"""Parses the query language and the options of FT.SEARCH, and writes its reply.

Start with `search_command.py`.  The grammar is in `query_syntax.py`.
"""
