"""Tests of `redraft.server.pubsub`."""
