"""The C extension, and the Python code that specifies it.

Each module covers one subject and exports either its C or its Python implementation.  The Python version of a
piece of C is called its *twin*.  A twin is written for clarity rather than speed, and property tests compare
it with the C.  Short twins live in the subject's module, and longer ones in `twins`.

Start with `native`, which chooses the implementation, and `crc64`, a small example of the pattern.
"""
