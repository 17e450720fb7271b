"""Tests of `redraft.cli`."""
