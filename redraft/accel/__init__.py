"""The Python interfaces of the C extension in `native/`, and the formats that it reads and writes.

Each module covers one subject.  A `.pyi` file documents the functions of the extension module of its name.
Tests compare the C with *twins* in Python, which are written for clarity (`tests/accel/`).

Importing this package fails with an ExtensionError unless the extension works.  Start with `native`, which
checks that, and `crc64`, a small example of an interface.
"""

from redraft.accel.native import check_extension

check_extension()
