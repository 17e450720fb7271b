"""RESP input and output: partial and inline commands, database prefixes, and encoded replies.

Start with `resp_encoder` and `output_buffer`.
"""
