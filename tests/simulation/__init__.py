"""Tests of `redraft.simulation`."""
