"""What the subcommands share as clients of a cluster: options, logins and status reports.

Start with `node_client.py`.
"""
