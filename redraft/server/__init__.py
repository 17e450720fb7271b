"""The front end: accepts client connections, routes their commands to groups and sends the replies.

Start with `frontend`, which assembles the parts.  Then follow a command through `clients.connection`,
`execution.planner` and `clients.pipeline`.
"""
