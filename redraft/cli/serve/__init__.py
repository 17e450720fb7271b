"""The subcommands that run nodes: `redraft server`, its supervisor, and `redraft local`."""
