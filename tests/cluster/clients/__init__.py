"""Tests of real clusters through the clients of Redis."""
