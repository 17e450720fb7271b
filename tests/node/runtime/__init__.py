"""Tests of `redraft.node.runtime`."""
