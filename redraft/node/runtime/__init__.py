"""The foundation that all of a node's components share: settings, clocks, health and scheduling.

Start with `context`, which every component receives, and `scheduler`, which runs the work that has to wait.
"""
