"""Streams and their consumer groups.  Start with `stream`, which explains how a stream is stored."""
