"""Backups of a cluster: taken over the client port, replayed without a cluster, restored into a new one."""
