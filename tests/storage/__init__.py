"""Tests of `redraft.storage`."""
