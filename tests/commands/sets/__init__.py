"""Tests of `redraft.commands.sets`."""
