"""Asks the groups about their whole keyspace, for a workspace that has locked all keys.

Nothing changes meanwhile, so a loop in a script needs no round trip for each turn.  Counts are fetched once.
A SCAN that goes on from its last cursor fetches ever larger pages, and returns them COUNT keys at a time.
RANDOMKEY fetches ever larger samples.  The answers know nothing of the workspace's own writes.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Sequence
from functools import cached_property, partial
from itertools import chain, zip_longest
from typing import Final

from redraft.accel.scan import key_slot
from redraft.accel.words import split_request
from redraft.base.apply_format import SCAN_COUNT_MAX
from redraft.base.databases import prefix_of, split_database
from redraft.base.resp import CommandError
from redraft.commands.generic.keyspace_commands import parse_cursor, shown_cursor, stored_cursor
from redraft.replica.state.stored_reads import NOW, ConflictError, RandomKeys, WholeKeyspace
from redraft.storage.engine.interface import scan_position
from redraft.storage.keyspace.budget import TOO_MUCH_WORK
from redraft.topology.slots import SLOTS
from redraft.transactions.requests.outcomes import AbortError
from redraft.transactions.workspace.guesses import GuessingReads
from redraft.transactions.workspace.loops import AHEAD_KEYS_MAX

SCAN_COUNT_DEFAULT: Final = 10
SAMPLE_KEYS_MAX: Final = 64
"""The most random keys that a group finds in one go.  Each may take it a walk through its slots."""
_FINISHED: Final = b"0"


class KeyspaceReads:
    """The whole-keyspace reads of one workspace.

    Methods raise AbortError if a read exceeds the request budget, and CommandError for other error replies.
    """

    def __init__(self, reads: GuessingReads) -> None:
        self._reads = reads
        self._counts: dict[tuple[bytes, ...], int] = {}
        self._next_arguments: list[bytes] = []
        """The arguments of the SCAN that would continue the last one."""
        self._ahead: deque[bytes] = deque()
        """The names that it would return next.  `_end` is the cursor after them."""
        self._end, self._page_size = _FINISHED, 0
        self._samples: defaultdict[int, list[list[bytes]]] = defaultdict(list)
        """For each database, the names that the next RANDOMKEYs choose from, in reverse order."""
        self._sample_size = 0

    def ask_all(self, words: list[bytes]) -> list[bytes]:
        return self._ask(self._groups, partial(WholeKeyspace, words))

    @cached_property
    def _groups(self) -> list[int]:
        return sorted(set(self._reads.slot_map))

    def random_keys(self, words: list[bytes]) -> list[bytes]:
        """Return the name of a random key from each group that has any."""
        database = split_database(words)[0]
        if not (samples := self._samples[database]):
            self._sample_size = max(1, min(2 * self._sample_size, SAMPLE_KEYS_MAX))
            replies = self._ask(self._groups, partial(RandomKeys, words, count=self._sample_size))
            rows = [
                [name for name in row if name is not None]
                for row in zip_longest(*map(split_request, replies))
            ]
            self._reads.expect(map(prefix_of(database).__add__, chain.from_iterable(rows)))
            samples += reversed(rows)
        return samples.pop() if samples else []

    def count(self, words: list[bytes]) -> int:
        """Return the sum of the groups' replies."""
        if (name := tuple(words)) not in self._counts:
            self._counts[name] = sum(int(reply[1:]) for reply in self.ask_all(words))
        return self._counts[name]

    def scan(self, words: list[bytes]) -> tuple[bytes, list[bytes]]:
        """Return the next cursor and the names of a page."""
        database, args = split_database(words)
        prefix = prefix_of(database)
        if words[1:] != self._next_arguments:
            self._fetch_page(words, prefix)
            self._page_size = count_of_scan(args[2:])
        elif not self._ahead:
            self._page_size = max(self._page_size, min(2 * self._page_size, AHEAD_KEYS_MAX))
            self._fetch_page([*args, b"COUNT", b"%d" % self._page_size, *words[len(args) :]], prefix)
        ahead = self._ahead
        names = [ahead.popleft() for _ in range(min(len(ahead), count_of_scan(args[2:])))]
        # No cursor lies between keys with the same position.
        while ahead and _place_of(prefix + ahead[0]) == _place_of(prefix + names[-1]):
            names.append(ahead.popleft())
        cursor = shown_cursor(*_place_of(prefix + ahead[0])) if ahead else self._end
        self._next_arguments = [] if cursor == _FINISHED else [stored_cursor(cursor), *words[2:]]
        return cursor, names

    def _fetch_page(self, words: list[bytes], prefix: bytes) -> None:
        start = parse_cursor(words[1])
        group = self._reads.slot_map[min(start[0], SLOTS - 1)]
        (reply,) = self._ask([group], partial(WholeKeyspace, words))
        _count, _length, self._end, page = reply.split(b"\r\n", 3)
        self._ahead = deque(split_request(page))
        if not self._ahead and self._end != _FINISHED and parse_cursor(stored_cursor(self._end)) == start:
            raise ConflictError  # The slot is frozen or gone, so the group has ended the attempt's lease.
        self._reads.expect(map(prefix.__add__, tuple(self._ahead)))

    def _ask(self, groups: Sequence[int], query_at: Callable[[int], WholeKeyspace]) -> list[bytes]:
        times = {group: view.now_ms - view.shift_ms for group, view in self._reads.views.items()}
        replies: list[bytes] = self._reads.fetch({group: query_at(times.get(group, NOW)) for group in groups})
        for reply in replies:
            if reply.startswith((b"-" + TOO_MUCH_WORK, b"-OOM")):
                raise AbortError(reply)
            if reply.startswith(b"-"):
                raise CommandError.of(reply)
        return replies


def count_of_scan(options: list[bytes]) -> int:
    """Return the effective COUNT of a SCAN whose options a group has already validated."""
    given = [
        int(value)
        for name, value in zip(options[::2], options[1::2], strict=True)
        if name.lower() == b"count"
    ]
    return min(given[-1], SCAN_COUNT_MAX) if given else SCAN_COUNT_DEFAULT


def _place_of(key: bytes) -> tuple[int, int]:
    return key_slot(key), scan_position(key)
