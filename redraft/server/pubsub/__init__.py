"""Pushed messages: pub/sub, keyspace notifications and cache invalidations.  Start with `channels`."""
