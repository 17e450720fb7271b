"""Tests of `redraft.server.clients`."""
