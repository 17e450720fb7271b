"""The cluster side of blocking commands such as BLPOP.

Start with `blocked_keys`, the protocol by which leaders wake blocked clients.  `reservations` keeps other
clients from taking the element first.
"""
