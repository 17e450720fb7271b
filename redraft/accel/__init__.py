"""The C extension, and the Python code that specifies it.

Each module here exports one subject, from C or from Python as `native` has decided.  The Python version of a
piece of C is its *twin*: it is written to be plain, not fast, and property tests compare the two.  Short
twins are in the subject's module, and longer ones in `twins`.
"""
