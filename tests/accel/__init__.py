"""Tests of `redraft.accel`."""
