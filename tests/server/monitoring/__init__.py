"""Tests of `redraft.server.monitoring`."""
