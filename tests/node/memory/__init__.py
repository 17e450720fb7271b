"""Tests of `redraft.node.memory`."""
