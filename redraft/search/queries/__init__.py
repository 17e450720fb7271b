"""Parses the query language and the options of FT.SEARCH, and writes its reply."""
