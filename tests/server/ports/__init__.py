"""Tests of `redraft.server.ports`."""
