"""Tests of `redraft.replica.state`."""
