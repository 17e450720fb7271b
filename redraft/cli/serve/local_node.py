"""A node of `redraft local`: its process and its latest status report."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from redraft.base.errors import ConfigError
from redraft.cli.client.credentials import local_credentials
from redraft.cli.client.node_client import NoAnswerError
from redraft.cli.client.status_report import fetch_report
from redraft.cli.serve.child_process import LOG_TAIL_BYTES, ChildProcess, describe_exit
from redraft.cli.serve.local_directory import LocalDirectory, node_environment
from redraft.tools.status import Report

ANSWER_TIMEOUT_S = 2.0


class LocalNode(ChildProcess):
    """A node process of a local cluster.  `report` is None until the node first responds."""

    def __init__(self, directory: LocalDirectory, number: int) -> None:
        super().__init__(directory.log_of(number))
        self.number = number
        self.address = directory.shape.addresses[number - 1]
        self.settings = directory.settings_of(number)
        self._directory = directory.data_of(number)
        self.report: Report | None = None

    def start(self, command: Sequence[str]) -> None:
        """Start the process; its output is appended to its log file."""
        self.forget_output()
        self.spawn([*command, "--config", str(self.settings), "--stop-with-stdin"], env=node_environment())

    @property
    def ready(self) -> bool:
        """Whether the node has reported that it can serve."""
        return self.running and self.report is not None and self.report.ready

    async def update_report(self) -> None:
        """Fetch the node's status report.  Keep the previous report if a running node doesn't respond."""
        login = None
        with suppress(ConfigError):  # The node may not have written its password yet.
            login = local_credentials(self._directory)
        try:
            self.report = await fetch_report(self.address, ANSWER_TIMEOUT_S, login)
        except NoAnswerError:
            if not self.running:
                self.report = None

    def state(self) -> str:
        """Describe the node's state for display."""
        if self.exit_code is not None:
            return f"ended: {describe_exit(self.exit_code)}"
        if self.report is None:
            return "starting"
        if self.report.ready:
            return "ready"
        alive = sum(row.alive for row in self.report.nodes)
        return "waiting for the other nodes" if alive * 2 <= len(self.report.nodes) else "electing leaders"

    def last_log_line(self) -> str:
        """Return the last line that the process has logged since it started, or "" if there is none."""
        return self.output(LOG_TAIL_BYTES).rstrip().rpartition("\n")[2].strip()
