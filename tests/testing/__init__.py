"""Tests of `redraft.testing`."""
