"""Lets tasks run blocking jobs in the worker thread, and keeps a task from running twice at once."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from redraft.base.errors import ConfigError, CorruptionError
from redraft.node.runtime.scheduler import Event, Scheduler, Task, current_task
from redraft.storage.snapshot.worker import Submit

_Result = TypeVar("_Result")


def run_job(submit: Submit, job: Callable[[], _Result]) -> _Result:
    """Run a job in the worker and wait for its result.

    Raises the job's OSError, CorruptionError or ConfigError.
    The job still runs if the calling task is canceled.
    """
    results: list[_Result | CorruptionError | ConfigError] = []
    ended: Event[OSError | None] = Event()

    def run() -> None:
        try:
            results.append(job())
        except (CorruptionError, ConfigError) as error:
            results.append(error)

    submit(run, ended.set)
    result = ended.result() or results.pop()
    if isinstance(result, OSError | CorruptionError | ConfigError):
        raise result
    return result


class SingleTask:
    """Runs a function as a task, but never twice at the same time."""

    def __init__(self, scheduler: Scheduler, function: Callable[..., object]) -> None:
        self._scheduler = scheduler
        self._function = function
        self._task: Task | None = None

    @property
    def is_running(self) -> bool:
        return self._task is not None and not self._task.has_ended

    def start(self, *arguments: object) -> None:
        """Spawn the task, unless it is already running."""

        def run() -> None:
            self._task = current_task()
            self._function(*arguments)

        if not self.is_running:
            self._scheduler.spawn(run)

    def cancel(self) -> None:
        if self._task is not None:
            self._task.cancel()
