"""Tests of `redraft.tools.consistency`."""
