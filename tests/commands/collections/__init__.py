"""Tests of `redraft.commands.collections`."""
