"""Clusters of real processes, and the clients that load and check them."""
