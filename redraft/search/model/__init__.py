"""The schemas, query trees, tokenizer and limits that all other parts of search share.

Start with `schema.py` and `query.py`.
"""
