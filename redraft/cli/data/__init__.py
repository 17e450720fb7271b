"""The subcommands that back up, restore, import, export and verify data."""
