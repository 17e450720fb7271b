"""The Redis commands: the command table, and one package for each data type.

A handler is a function that receives a `Context` and the words of a request, and returns the encoded reply.
Handlers do no I/O and read no clock, so every replica computes the same result from a log entry.

Start with `command` and `context`, then read `strings` as an example of a data type.
"""
