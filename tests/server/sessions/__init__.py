"""Tests of `redraft.server.sessions`."""
