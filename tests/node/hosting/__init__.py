"""Tests of `redraft.node.hosting`."""
