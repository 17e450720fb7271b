"""Commands on keys of any type and on the whole keyspace.  Start with `key_commands`."""
