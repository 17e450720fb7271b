"""Tests of `redraft.commands.strings`."""
