"""The subcommands that inspect, change or repair a cluster."""
