"""Tests of `redraft.commands.table`."""
