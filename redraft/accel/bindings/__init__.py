"""Calls into the C extension with the interfaces that `redraft.accel.twins` documents."""
