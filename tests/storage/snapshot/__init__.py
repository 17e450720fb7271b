"""Tests of `redraft.storage.snapshot`."""
