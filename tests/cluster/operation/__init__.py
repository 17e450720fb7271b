"""Tests of how operators start, resize and maintain real clusters."""
