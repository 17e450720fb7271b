"""Tests of `redraft.commands.lists`."""
