"""Tests of `redraft.topology`."""
