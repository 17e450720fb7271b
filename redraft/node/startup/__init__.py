"""How a node finds its cluster: its data directory, bootstrapping, and joining.

Start with `data_directory` for what a node stores, then read `stages` and `joining`.
"""
