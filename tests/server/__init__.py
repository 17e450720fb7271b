"""Tests of `redraft.server`."""
