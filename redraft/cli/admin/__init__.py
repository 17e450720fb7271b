"""The subcommands that inspect, change or repair a cluster.  Start with `status.py`, the simplest."""
