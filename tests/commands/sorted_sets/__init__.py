"""Tests of `redraft.commands.sorted_sets`."""
