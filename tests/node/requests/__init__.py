"""Tests of `redraft.node.requests`."""
