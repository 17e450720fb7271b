"""Tests of `redraft.node.balancer`."""
