"""Tests of `redraft.storage.keyspace`."""
