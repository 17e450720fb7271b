"""Routes a client's commands to groups, scripts or local handlers.

Start with `planner`, which can handle every command.  `fast_path` is a shortcut for the common ones.
"""
