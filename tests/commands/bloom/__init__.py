"""Tests of `redraft.commands.bloom`."""
