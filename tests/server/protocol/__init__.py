"""Tests of `redraft.server.protocol`."""
