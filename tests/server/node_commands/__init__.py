"""Tests of `redraft.server.node_commands`."""
