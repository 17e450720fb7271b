"""Tests of `redraft.transactions`."""
