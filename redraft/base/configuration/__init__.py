"""The settings: their definitions, and how they are read from flags, variables and files."""
