"""Tests of `redraft.node.keys`."""
