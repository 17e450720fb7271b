"""Tests of real clusters whose processes, links and disks fail."""
