"""Tests of `redraft.commands.hashes`."""
