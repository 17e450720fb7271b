"""Tests of `redraft.node.peers`."""
