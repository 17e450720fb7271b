"""What a command handler works with: its client's session and the node's services.

Start with `session`, and then read `handler`.
"""
