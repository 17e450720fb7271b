"""Tests that move data into and out of real clusters."""
