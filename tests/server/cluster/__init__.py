"""Tests of `redraft.server.cluster`."""
