"""Tests of `redraft.commands.json`."""
