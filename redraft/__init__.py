"""redraft: a Redis-protocol server that does not lose data.

`redraft.testing` is the only public module.  To read the source, start with docs/internals/tour.md.

The package contains a pytest plugin.  The marker PYTEST_DONT_REWRITE keeps pytest from warning when the
package was imported before pytest started.
"""

__version__ = "0.10.0"
