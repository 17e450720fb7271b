"""Tests of `redraft.commands.hyperloglog`."""
