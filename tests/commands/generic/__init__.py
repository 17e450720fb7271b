"""Tests of `redraft.commands.generic`."""
