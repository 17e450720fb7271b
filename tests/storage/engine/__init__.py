"""Tests of `redraft.storage.engine`."""
