"""Tests of `redraft.commands.blocking`."""
