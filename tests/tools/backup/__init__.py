"""Tests of `redraft.tools.backup`."""
