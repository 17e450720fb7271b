"""Tests of `redraft.node.blocking`."""
