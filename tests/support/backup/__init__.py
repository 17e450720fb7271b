"""Clusters and stores for the tests of backups and standbys."""
