"""Tests of `redraft.server.diagnostics`."""
