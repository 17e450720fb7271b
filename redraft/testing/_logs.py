"""Shows the logs of nodes when a test fails.

The pytest plugin adds the logs of running nodes to a failed test's report.  Nodes from a `with` block inside
the test are gone by then, so their logs are attached to the exception that leaves the block.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager

from redraft.testing._process import Process

_Processes = Callable[[], Iterable[Process]]

_in_use: list[_Processes] = []


@contextmanager
def shown_on_failure(processes: _Processes) -> Iterator[None]:
    """Show the logs of these processes if the block raises an error, or a test fails while it runs."""
    _in_use.append(processes)
    try:
        yield
    except (KeyboardInterrupt, SystemExit, GeneratorExit):
        raise
    except BaseException as error:  # `pytest.fail` raises a BaseException.
        for title, text in _sections(processes()):
            error.add_note(f"\n{title}:\n{text}")
        raise
    finally:
        _in_use.remove(processes)


def sections() -> list[tuple[str, str]]:
    """Return a title and the log's tail for each test node in use, for a failure report."""
    return _sections(process for processes in _in_use for process in processes())


def _sections(processes: Iterable[Process]) -> list[tuple[str, str]]:
    return [(f"Log of {process.name}", process.tail()) for process in processes]
