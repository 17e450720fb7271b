"""Tests of `redraft.commands.acl`."""
