"""Tests of `redraft.commands.geo`."""
