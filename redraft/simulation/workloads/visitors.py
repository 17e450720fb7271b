"""Clients that connect for one unusual exchange, such as a bad script, a login or another protocol.

Each reply must begin as its row in `exchanges` says, unless a fault has prevented the command.  No exchange
may create the key `$k`, which many of them try.  If the audit log is on, it must have an audited command
before its reply.

A visitor sends its commands all at once, or each after the last reply.  In some runs the cluster has a
password, which all clients on a node's own machine count as having given.
"""

from __future__ import annotations

import logging
import random
import re
import shlex
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from logging.handlers import BufferingHandler
from sys import maxsize

from redraft.base.greetings import PROXY_SIGNATURE
from redraft.base.resp import encode_request
from redraft.commands.acl.permissions import User
from redraft.server.access.logins import Endpoints, Logins
from redraft.server.diagnostics import audit_log
from redraft.simulation.workloads.clients import is_about_delivery
from redraft.simulation.workloads.exchanges import DUMPS, EXCHANGES, WITH_SCRATCH_KEYS, Exchange
from redraft.simulation.workloads.single_commands import read_at_leader, tags_of_group
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.patching import replaced, wrapped
from redraft.simulation.world.violations import Checker
from redraft.topology.users import DEFAULT_USER

STAY_MS = 300
AUDITED_SHARE = 0.5
PASSWORD_SHARE = 0.3
STEPWISE_SHARE, HANG_UP_SHARE = 0.4, 0.2
UNSHARED_DATABASES = 500
"""Visitors take turns with this many of the last databases."""


def _log_in(without_login: Callable[..., User | None], logins: Logins, client: Endpoints) -> User | None:
    is_trusted = logins.needs_password and logins.is_on_host(client)
    return logins.users[DEFAULT_USER] if is_trusted else without_login(logins, client)


def _limit(
    exceeded_limit: Callable[..., bytes | None], logins: Logins, client: Endpoints, request: bytes
) -> bytes | None:
    """The clients on a node's host act as if they had the password, also while they wait to be let in."""
    return None if logins.is_on_host(client) else exceeded_limit(logins, client, request)


class Visitors:
    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self.counts = Counter[str]()
        self._cluster, self._rng = cluster, rng
        self._mean_us = 0
        self._keys: dict[str, bytes] = {}
        self._exchanges: tuple[Exchange, ...] = EXCHANGES
        self._sets_password = False
        self._audit = BufferingHandler(maxsize)

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Keep the audit log's lines to this run."""
        level = audit_log.log.level
        with (
            replaced(audit_log.log, handlers=[], propagate=False),
            wrapped(Logins, without_login=_log_in, exceeded_limit=_limit),
        ):
            audit_log.log.setLevel(logging.INFO)
            try:
                yield
            finally:
                audit_log.log.setLevel(level)

    def start(self, *, mean_ms: int, may_write: bool) -> None:
        cluster, self._mean_us = self._cluster, mean_ms * MS
        tags = [*tags_of_group(cluster, 1), tags_of_group(cluster, cluster.map.groups[-1].group_id)[0], b""]
        self._keys = {f"${name}": b"untouched" + tag for name, tag in zip("koxu", tags, strict=True)}
        self._exchanges += WITH_SCRATCH_KEYS * 2 * may_write
        self._sets_password = self._rng.random() < PASSWORD_SHARE
        if self._rng.random() < AUDITED_SHARE:
            audit_log.log.addHandler(self._audit)
        self._act()

    def stop(self) -> None:
        self._mean_us = 0

    def check(self) -> None:
        for key in [key for name, key in self._keys.items() if name != "$u"]:
            exists = read_at_leader(self._cluster, [b"EXISTS", key]) != b":0\r\n"
            Checker.REPLIES.require(not exists, f"a refused command has created {key!r}")

    def _act(self) -> None:
        if not self._mean_us:
            return
        self._cluster.events.after(self._rng.randrange(2 * self._mean_us), self._act)
        if not self._cluster.processes:
            return
        exchange = self._rng.choice(self._exchanges)
        if self._sets_password:
            exchange, self._sets_password = Exchange(r"CONFIG SET requirepass $n => \+OK"), False
        if not (exchange.lists_keys and 0 in self._cluster.map.group_of_slot):
            self._visit(exchange)

    def _steps(self, exchange: Exchange, number: int) -> list[tuple[list[bytes], bytes]]:
        """Return the commands of a visit, each with the pattern of its reply."""
        name, tag = (
            b"visit%dx" % number,
            self._keys[self._rng.choice(("$k", "$x"))].removeprefix(b"untouched"),
        )
        database = self._cluster.config.databases - 1 - number % UNSHARED_DATABASES
        words = self._keys | DUMPS | {"$n": name, "$s": name + tag, "$b": b"%d" % database}
        words["$t"] = name + self._keys["$x"]
        return [
            ([words.get(word, word.encode()) for word in shlex.split(command)], pattern.encode())
            for command, _, pattern in (each.partition(" => ") for each in exchange.steps.split("; "))
        ]

    def _visit(self, exchange: Exchange) -> None:
        self.counts["visit"] += 1
        rng, steps = self._rng, self._steps(exchange, self.counts["visit"])
        address = f"{'192.0.2.1' if exchange.is_remote else '127.0.0.1'}:{10_000 + self.counts['visit']}"
        server = rng.choice(self._cluster.processes).server
        session = server.session(port=exchange.port, address=address)
        unsent, patterns = [each for each, _ in steps], [pattern for _, pattern in steps if pattern]
        has_operator = any(words[0].startswith(b"!") for words in unsent)
        is_stepwise = has_operator or (len(patterns) == len(steps) and rng.random() < STEPWISE_SHARE)
        has_failed = False

        def send() -> None:
            count = 1 if has_operator else rng.randint(1, 3) if is_stepwise else len(unsent)
            (name, *arguments), *_ = commands = [unsent.pop(0) for _ in unsent[:count]]
            if name.startswith(b"!"):
                server.call([[name[1:], *arguments]], lambda replies: hear(replies[0]) if replies else None)
                return
            data = exchange.greeting + b"".join(map(encode_request, commands))
            may_cut = exchange.greeting in {b"", PROXY_SIGNATURE}
            cut = rng.choice((1.0, 1.0, rng.random() ** 2)) if may_cut else 1.0
            session.write(data, cut=cut)
            if not unsent and cut == 1 and rng.random() < HANG_UP_SHARE:
                session.hang_up()

        def hear(reply: bytes) -> None:
            nonlocal has_failed
            if has_failed:
                return
            Checker.REPLIES.require(bool(patterns), f"{exchange} got the surplus reply {reply!r}")
            if not re.match(patterns.pop(0), reply, re.DOTALL):
                Checker.REPLIES.require(is_about_delivery(reply), f"a step of {exchange} got {reply!r}")
                has_failed = True
            elif unsent and len(unsent) == len(patterns):
                send()
            elif exchange.audited and not patterns and audit_log.log.handlers:
                lines = [each.msg for each in self._audit.buffer if address in str(each.msg)]
                Checker.REPLIES.require(len(lines) == exchange.audited, f"{exchange} was audited as {lines}")

        session.listen([], hear)
        send()
        self._cluster.events.after(STAY_MS * MS, session.close)
