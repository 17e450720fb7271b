"""The listening sockets, and the slots that each port serves.  Start with `client_ports`."""
