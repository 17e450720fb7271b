"""Tests of `redraft.tools.verify`."""
