"""redraft: a Redis-protocol server that does not lose data.

`redraft.testing` is the only public module.  It has a pytest plugin, so this word keeps pytest from warning
when the package was imported before pytest started: PYTEST_DONT_REWRITE.
"""

__version__ = "0.4.0"
