"""Bloom filters, with the same hash functions, sizes and formats as RedisBloom.

Start with `layout`, which sizes a filter, and then `bloom_filter`, which stores its bits.
"""
