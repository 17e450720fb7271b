"""Tests of `redraft.tools`."""
