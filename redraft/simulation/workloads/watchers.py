"""Clients that watch or cache some keys of a pipeline, and must learn of each change that its model shows.

The model executes the commands one by one, so a key has changed even if the pipeline leaves it as it was.
A watcher's EXEC must then fail, and a tracking client must get an invalidation.  If no key has changed, EXEC
must succeed, unless the topology has changed or the run shortens the groups' memory of writes.

If keyspace notifications are on, a tracking client also subscribes to those of its keys, and must get each
event of the model.  A node that may have missed events invalidates all keys, which excuses them.

Few keys have a watcher at the right moment, so the groups' own records of changes are compared for all keys.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from redraft.accel.scan import key_slot
from redraft.base.changes import KeyEvent
from redraft.base.databases import prefix_of
from redraft.commands.reply import NULL_ARRAY
from redraft.replica.apply import Applier
from redraft.replica.state.change_recorder import ChangeRecorder
from redraft.simulation.checkers.serial_order import Commands, Model
from redraft.simulation.workloads.clients import outcome_of
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.first_applies import FirstApplies
from redraft.simulation.world.machine import Process
from redraft.simulation.world.server import Session, items_of, words_in
from redraft.simulation.world.violations import Checker
from redraft.storage.keyspace.recent_writes import recent_keys
from redraft.tools.consistency.history import Outcome

TRACKING_SHARE = 0.25
INVALIDATED_MS = 3000
REMEMBERED_KEYS_MIN = 1000


@dataclass
class Watcher:
    session: Session
    keys: list[bytes]
    model: Model
    index: int
    """The model's index when the keys were watched."""
    epoch: int
    """The topology's epoch then, or -1 if slots were moving."""
    recorder: ChangeRecorder | None = None
    """The model's events, if the watcher has subscribed to them."""

    @property
    def tracks(self) -> bool:
        return self.session.proto == 3


class Watchers:
    def __init__(
        self, cluster: Cluster, applies: FirstApplies, rng: random.Random, counts: Counter[str]
    ) -> None:
        self.unanswered = 0
        self._newest: dict[int, Applier] = {}
        applies.observers.append(self._newest.__setitem__)
        self._cluster, self._rng, self._counts = cluster, rng, counts
        self._stale: dict[Session, tuple[set[bytes], Counter[KeyEvent]]] = {}
        """The invalidations and notifications for which each tracking client may still be waiting."""

    def _epoch(self) -> int:
        topology = self._cluster.topology()
        return -1 if topology is None or topology.migrations else topology.epoch

    def expect_changes(self, keys: list[bytes], database: int, model: Model) -> Callable[[], None]:
        """Return a function that requires the groups to know of each change that the model has made since."""
        epoch, model_index = self._epoch(), model.index
        indexes = {group: each.applied_index for group, each in self._newest.items()}

        def check() -> None:
            if not self._cluster.processes or not epoch == self._epoch() >= 0:
                return
            for key in filter(partial(model.has_changed, index=model_index), keys):
                stored, slot = (prefix_of(database) if database else b"") + key, key_slot(key)
                for group, applier in self._newest.items():
                    keyspace = applier.keyspace
                    # A reply can precede COMMIT, and the key is then still locked.
                    if slot in keyspace.slots and not keyspace.transactions.locks((slot,), (stored,)):
                        is_known = keyspace.has_changed(slot, stored, indexes.get(group, 0))
                        Checker.WATCH.require(is_known, f"group {group} has not noted that {key!r} changed")

        return check

    def begin(
        self,
        process: Process,
        setup: Commands,
        keys: list[bytes],
        model: Model,
        then: Callable[[Watcher | None], None],
    ) -> None:
        """Watch or track keys that nobody is writing.  `then` gets None if that has failed."""
        session = process.server.session(3 if self._rng.random() < TRACKING_SHARE else 2)
        watcher = Watcher(session, keys, model, model.index, self._epoch())
        commands = (
            [[b"CLIENT", b"TRACKING", b"ON"], [b"EXISTS", *keys]] if watcher.tracks else [[b"WATCH", *keys]]
        )
        settings = self._cluster.config.entry_settings
        if watcher.tracks and settings.event_classes:
            watcher.recorder, database = model.record_events(settings), setup[-1][1] if setup else b"0"
            commands.insert(0, [b"SUBSCRIBE", *(b"__keyspace@%b__:%b" % (database, key) for key in keys)])

        def answered(replies: list[bytes] | None) -> None:
            self.unanswered -= 1
            if replies and all(outcome_of(each) is Outcome.OK for each in replies):
                then(watcher)
            else:
                session.close()
                then(None)

        self.unanswered += 1
        session.send([*setup, *commands], answered)

    def end(self, watcher: Watcher, block: Commands, then: Callable[[], None]) -> None:
        """Find out what the watcher has noticed, with a transaction that changes no watched key."""
        changed = {key for key in watcher.keys if watcher.model.has_changed(key, watcher.index)}
        if watcher.tracks:
            events = watcher.recorder.take_events() if watcher.recorder else []
            owed = Counter(
                (event, key) for event, key in events if key in watcher.keys and event != b"keymiss"
            )
            self._stale[watcher.session] = changed, owed
            self._close_informed()
            then()
        else:
            self.unanswered += 1
            watcher.session.send(
                [[b"MULTI"], *block, [b"EXEC"]], partial(self._executed, watcher, changed, then)
            )

    def _executed(
        self, watcher: Watcher, changed: set[bytes], then: Callable[[], None], replies: list[bytes] | None
    ) -> None:
        self.unanswered -= 1
        watcher.session.close()
        if replies and outcome_of(replies[-1]) is Outcome.OK:
            has_run = replies[-1] != NULL_ARRAY[2]
            self._counts["watched_pipeline"] += 1
            Checker.WATCH.require(not (changed and has_run), f"EXEC has run although {changed} had changed")
            is_exact = watcher.epoch == self._epoch() >= 0 and recent_keys(1) >= REMEMBERED_KEYS_MIN
            Checker.WATCH.require(
                has_run or bool(changed) or not is_exact, f"EXEC has failed for the unchanged {watcher.keys}"
            )
        then()

    def _close_informed(self) -> None:
        for session, (stale, owed) in list(self._stale.items()):
            pushes, session.pushes = session.pushes, []
            for push in pushes:
                match words_in(push):
                    case [b"message", channel, event]:
                        self._counts["notified_event"] += (
                            heard := (event, channel.split(b":", 1)[1])
                        ) in owed
                        owed.subtract([heard])
                    case [b"invalidate", *keys] if items_of(push)[1].startswith(b"*"):
                        stale.difference_update(keys)
                    case [b"invalidate", *_]:
                        stale.clear()
                        owed.clear()
            if not ((stale or +owed) and session.is_open):
                self._counts["tracked_pipeline"] += 1
                session.close()
                del self._stale[session]

    def check(self) -> None:
        def are_informed() -> bool:
            self._close_informed()
            return not self._stale

        Checker.CACHES.require(
            self._cluster.events.run(INVALIDATED_MS * MS, are_informed, every_us=10 * MS),
            f"tracking clients lack the invalidations or notifications {list(self._stale.values())}",
        )
