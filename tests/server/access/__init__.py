"""Tests of `redraft.server.access`."""
