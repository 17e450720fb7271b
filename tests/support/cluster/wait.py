"""Waiting for a condition with a deadline: the only way in which tests and benchmarks sleep."""

from redraft.testing._wait import DeadlineError, wait_until

__all__ = ["DeadlineError", "wait_until"]
