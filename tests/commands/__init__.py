"""Tests of `redraft.commands`."""
