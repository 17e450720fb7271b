"""Tests of `redraft.base`."""
