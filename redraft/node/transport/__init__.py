"""Communication between nodes: frames, links, the handshake, and the reactor that drives all sockets."""
