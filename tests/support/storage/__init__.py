"""Engines for tests, and disks that fail."""
