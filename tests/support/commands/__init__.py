"""Executors of commands, and the models and real servers that they are compared with."""
