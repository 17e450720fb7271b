"""Notices when files that the next start needs are deleted under the running node.

Writes to a deleted file still succeed, so nothing else would notice.  The node doesn't exit, because it may
have the last copy of its data.  It counts as sick, refuses writes as a leader, and is not safe to stop.
Only a snapshot can be written again from memory.
"""

from __future__ import annotations

import errno
import logging
import time
from collections.abc import Callable, Mapping
from math import inf
from pathlib import Path
from typing import Final

from redraft.node.runtime.health import Health
from redraft.storage.snapshot.worker import Submit

PROBE_MS: Final = 20.0
"""The least time between two checks, per path, so that a node with many groups checks less often."""
CPU_SHARE: Final = 100
"""Checks take at most 1/CPU_SHARE of a core, since a large store has tens of thousands of files."""

Probe = Callable[[], object]
"""Raises FileNotFoundError if a file is gone.  It runs in the worker."""

log = logging.getLogger("redraft.node")


class FileCheck:
    """Keeps `Health.lost_file` up to date."""

    def __init__(
        self, health: Health, submit: Submit, now_ms: Callable[[], float], rewrite: Callable[[Path], None]
    ) -> None:
        self._rewrite = rewrite
        self._health = health
        self._submit = submit
        self._now_ms = now_ms
        self._due_ms = -inf
        self.is_running = False
        self.probes: Callable[[], Mapping[Path, Probe]] = dict
        """Returns a probe for each file or store that the node needs now.  A simulated node has none."""

    def start_if_due(self) -> None:
        if self._now_ms() >= self._due_ms:
            self.start()

    def start(self) -> None:
        """Begin a check in the worker, unless one is running."""
        if self.is_running or not (probes := self.probes()):
            return
        self._due_ms = self._now_ms() + PROBE_MS * len(probes)
        lost: dict[Path, str] = {}

        def probe_all() -> None:
            began_s = time.thread_time()
            for path, probe in probes.items():
                try:
                    probe()
                except OSError as error:
                    if error.errno in (errno.ENOENT, errno.ENOTDIR, errno.ESTALE):
                        lost[path] = str(error.filename)
            self._due_ms += 1000 * CPU_SHARE * (time.thread_time() - began_s)

        self.is_running = True
        self._submit(probe_all, lambda _error: self._report(lost))

    def _report(self, lost: dict[Path, str]) -> None:
        self.is_running = False
        needed = self.probes() if lost else {}  # The node itself may have removed a file meanwhile.
        name = next((name for path, name in lost.items() if path in needed), "")
        if name and not self._health.lost_file:
            log.error(
                "%s has been deleted, so this node would lose data if it stopped. If other nodes have its "
                "data, replace it. Otherwise, keep it running, and save the keys with SCAN and DUMP",
                name,
            )
        elif self._health.lost_file and not name:
            log.info("this node has all its files again")
        self._health.lost_file = name
        if name:
            self._rewrite(Path(name))
