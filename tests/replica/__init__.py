"""Tests of `redraft.replica`."""
