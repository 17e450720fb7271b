"""Tests of `redraft.storage.stores`."""
