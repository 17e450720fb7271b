"""Tests of `redraft.node.control`."""
