"""Tests of `redraft.storage.wal`."""
