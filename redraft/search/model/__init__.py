"""Defines the schemas, queries, words and limits that all other parts of search share."""
