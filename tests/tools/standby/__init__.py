"""Tests of `redraft.tools.standby`."""
