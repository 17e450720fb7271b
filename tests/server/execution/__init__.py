"""Tests of `redraft.server.execution`."""
