"""Tests of `redraft.search`."""
