"""Tests of `redraft.node.transport`."""
