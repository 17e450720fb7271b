"""Tests of `redraft.tools.transfer`."""
