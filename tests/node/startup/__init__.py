"""Tests of `redraft.node.startup`."""
