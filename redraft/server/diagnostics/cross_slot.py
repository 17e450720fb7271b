"""Estimates the share of commands whose keys span slots, which get slower once the slots are spread.

The share doesn't depend on the layout.  A transaction counts with all its commands and its EXEC.  A script
counts once, on the node that commits it, with the keys that it declares or uses.  The commands of a standard
client's ordered pipeline span slots if its keys do.

About SAMPLES batches and scripts are examined for each load report, whatever the load.  That bounds both the
CPU time and the number of key prefixes that are kept.
"""

from __future__ import annotations

import random
import re
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from statistics import mode
from typing import Final, TypeVar

from msgspec import Struct

from redraft.accel.words import slots_of_keys
from redraft.base.databases import name_of
from redraft.commands.command import Command, CommandKind
from redraft.commands.table.all_commands import find_row
from redraft.server.diagnostics.shown_commands import short_requests

SAMPLES: Final = 16
REPORTS_KEPT: Final = 5
WORDS_MAX: Final = 32
"""The number of words that are examined of a command, and of commands of a transaction."""
PIPELINED_MAX: Final = 16
"""The number of requests at the start of a batch among which a pipeline is looked for."""
KEY_BYTES_MAX: Final = 1024
_PREFIX: Final = re.compile(rb"[^:\d]{0,32}:?")

_Job = TypeVar("_Job")


class CrossSlot(Struct):
    """The commands on keys per second, and the writes and reads among them that span slots."""

    commands: float = 0.0
    writes: float = 0.0
    reads: float = 0.0
    command: str = ""
    """The command that spans slots most often."""
    prefix: str = ""
    """The commonest start of that command's keys, escaped.  Only users who may list all keys may see it."""

    def share(self, part: float) -> float:
        return part / (self.commands or 1)


def combined(parts: Iterable[CrossSlot], seconds: int = 1) -> CrossSlot:
    """Add up samples or nodes."""
    total, sources = CrossSlot(), defaultdict[str, defaultdict[str, float]](lambda: defaultdict(float))
    for each in parts:
        total.commands += each.commands / seconds
        total.writes += each.writes / seconds
        total.reads += each.reads / seconds
        if each.command:
            sources[each.command][each.prefix] += each.writes + each.reads
    if sources:
        total.command, prefixes = max(sources.items(), key=lambda each: sum(each[1].values()))
        total.prefix = max(prefixes, key=prefixes.__getitem__)
    return total


def _first_words(data: bytes) -> Iterator[list[bytes]]:
    for words in short_requests(data, WORDS_MAX + 1, KEY_BYTES_MAX, scanned_max=0):
        yield words[:WORDS_MAX]


def _keys_of(row: Command, words: list[bytes]) -> list[bytes]:
    has_keys = row.kind is not CommandKind.LOCAL and row.accepts(len(words))
    return [words[at] for at in row.key_positions(words)] if has_keys else []


class CrossSlotMeter:
    """Samples a node's requests at random, because a fixed stride could fall in step with a client's loop."""

    def __init__(self) -> None:
        self.random = random.Random(0)
        self._offered, self._offered_before = 0, 0
        self.plain = 0
        """The commands since the last report that need no sampling, because they have only one key."""
        self._samples: list[CrossSlot] = []
        self._reports: deque[list[CrossSlot]] = deque([[]], maxlen=REPORTS_KEPT)

    def draw(self, commands: int) -> float:
        """Return 0 to skip a request or batch of this size, or else how many of them it stands for."""
        self._offered += commands
        odds = max(self._offered, self._offered_before) / (SAMPLES * commands)
        return max(1.0, odds) if self.random.random() * odds < 1 else 0.0

    def draw_among(self, jobs: Sequence[_Job]) -> dict[_Job, float]:
        """Map the sampled jobs of a batch to how many each stands for."""
        self._offered += len(jobs)
        odds = max(self._offered, self._offered_before, SAMPLES) / SAMPLES
        count = min(len(jobs), int(len(jobs) / odds + self.random.random()))
        return dict.fromkeys(self.random.sample(jobs, count), odds) if count else {}

    def examine(self, requests: Sequence[bytes], weight: float) -> None:
        """Record a sampled command, or a transaction with its EXEC, unless it calls a script."""
        keys, is_write = [], False
        for request in requests[:WORDS_MAX]:
            words = next(_first_words(request))
            if (row := find_row(words)) is None or row.program_by:
                return
            keys += _keys_of(row, words)
            is_write |= row.kind is CommandKind.WRITE
            name = row.name if len(requests) == 1 else b"multi"
        if keys:
            self.add(name, keys, weight * len(requests), is_write=is_write)

    def examine_pipeline(self, batch: bytes, client_of: Callable[[int], object], commands: float) -> bool:
        """Record a sampled batch if a request drawn from it is in a pipeline that spans slots.

        Return whether it is.  Transactions are left to `examine`.
        """
        requests = list(islice(_first_words(batch), PIPELINED_MAX))
        client = client_of(self.random.randrange(len(requests))) if requests else None
        own = [words for nth, words in enumerate(requests) if client_of(nth) is client]
        rows = [(row, words) for words in own if (row := find_row(words))]
        if client is None or len(rows) < 2 or any(row.name == b"exec" for row, _words in rows):
            return False
        keys = [key for row, words in rows for key in _keys_of(row, words)]
        if len(set(slots_of_keys(keys))) < 2:
            return False
        is_write = any(row.kind is CommandKind.WRITE for row, _words in rows)
        self.add(b"pipeline", keys, commands, is_write=is_write)
        return True

    def add(self, name: bytes, keys: list[bytes], commands: float, *, is_write: bool) -> None:
        """Record the keys of a sampled request, which stands for so many commands."""
        sample = CrossSlot(commands)
        if len(set(slots_of_keys(keys))) > 1:
            prefix = mode(found[0] for key in keys[:WORDS_MAX] if (found := _PREFIX.match(name_of(key))))
            sample.writes, sample.reads = (commands, 0.0) if is_write else (0.0, commands)
            sample.command, sample.prefix = name.decode(), repr(prefix)[2:-1]
        self._samples.append(sample)

    def take(self) -> CrossSlot:
        """Return the estimate since the previous call."""
        self._reports.append([CrossSlot(self.plain), *self._samples])
        self._samples, self.plain, self._offered, self._offered_before = [], 0, 0, self._offered
        return combined(self._reports[-1])

    def recent(self) -> CrossSlot:
        """Return the estimate for the last few seconds."""
        return combined((each for samples in self._reports for each in samples), len(self._reports))
