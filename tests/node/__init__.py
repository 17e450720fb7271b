"""Tests of `redraft.node`."""
