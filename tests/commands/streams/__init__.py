"""Tests of `redraft.commands.streams`."""
