"""Code shared by hashes, lists, sets, sorted sets and streams.  Start with `collection`."""
