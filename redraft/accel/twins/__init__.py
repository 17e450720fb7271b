"""The longer Python implementations that specify C files, and replace them if there is no C extension.

The modules are independent of each other.  Start with `scan`, which parses requests.
"""
