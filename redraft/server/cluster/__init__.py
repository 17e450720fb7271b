"""The cluster as Redis Cluster and Sentinel clients see it.  Start with `cluster_addresses`."""
