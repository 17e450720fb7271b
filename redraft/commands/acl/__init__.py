"""Access control: users' rules and the commands that they allow (docs/operating/security.md).

Start with `rules`, which parses ACL SETUSER, and then `permissions`, which checks a request.
"""
