"""Tests of `redraft.node.snapshots`."""
