"""Tests of `redraft.transactions.scripting`."""
