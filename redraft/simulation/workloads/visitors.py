"""Clients that connect for one unusual exchange, such as a bad script, a login or another protocol.

Each reply must begin as its row says, unless a fault has prevented the command.  No exchange may create the
key `$k`, which many of them try.  If the audit log is on, it must have an audited command before its reply.
"""

from __future__ import annotations

import logging
import random
import re
import shlex
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from logging.handlers import BufferingHandler
from sys import maxsize
from typing import NamedTuple

from redraft.base.greetings import PROXY_SIGNATURE
from redraft.base.resp import encode_request
from redraft.server.diagnostics import audit_log
from redraft.simulation.workloads.clients import is_about_delivery
from redraft.simulation.workloads.single_commands import read_at_leader, tags_of_group
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.patching import replaced
from redraft.simulation.world.violations import Checker
from redraft.transactions.scripting.programs import dump_libraries, sha1hex

STAY_MS = 300
AUDITED_SHARE = 0.5


class Exchange(NamedTuple):
    steps: str
    """Commands with a pattern for each reply, as in `PING => \\+PONG`.  One without must get no reply.

    `$n` is a name that is used once.
    """
    port: str = "client"
    greeting: bytes = b""
    audited: int = 0
    """How many lines of the audit log must have `$n` at the last reply."""


_WRITE = "redis.call([[SET]],KEYS[1],1)"
_MULTI, _QUEUED, _ABORTED = r"MULTI => \+OK", r"\+QUEUED", "EXEC => -EXECABORT"
_SET = f"SET $k 1 => {_QUEUED}"
_LIBRARY = """#!lua name=visitor
local function peek(keys) return redis.call('EXISTS', keys[1]) end
redis.register_function{function_name = 'peek', callback = peek, flags = {'no-writes'}}
"""
_SHA = sha1hex(b"return 7").decode()
_BAD_SHEBANGS = ("#!lua", "#!perl\n", "#!lua x\n", "#!lua flags=x\n", '#!lua "\n', "#!lua flags=no-writes\n")
_BAD_LIBRARIES = (
    *("", "#!lua x\n", "#!lua name=a name=b\n", "#!lua\n", "#!lua name=-\n", "#!perl name=a\n"),
    *("#!lua name=a\n(", "#!lua name=a\n"),
)
_OTHER_PROTOCOL = "SET $k 1 => -ERR Protocol error; SET $k 1"
EXCHANGES = (
    Exchange("; ".join(f"EVAL '{each} {_WRITE}' 1 $k => -ERR" for each in _BAD_SHEBANGS)),
    Exchange("; ".join(f"FUNCTION LOAD '{each}' => -ERR" for each in _BAD_LIBRARIES)),
    Exchange(
        rf"EVAL_RO {_WRITE} 1 $k => -ERR Write; EVAL_RO 'return redis.call([[GET]],KEYS[1])' 1 $k => \$-1"
    ),
    Exchange(
        r"FUNCTION RESTORE $n => -ERR DUMP; FUNCTION RESTORE $d REPLACE => \+OK; FCALL_RO peek 1 $k => :0"
    ),
    Exchange("EVAL 'redis.log(redis.LOG_DEBUG,1) return #struct.pack([[f]],1)' 0 => :4"),
    Exchange(
        f"{_MULTI}; SCRIPT LOAD 'return 7' => {_QUEUED}; EVALSHA {_SHA} 0 => {_QUEUED}; "
        r"EXEC => \*2.*:7\r\n$"
    ),
    Exchange(r"GET $k => \$-1; QUIT => \+OK; SET $k 1"),
    Exchange(rf"{_MULTI}; {_SET}; QUIT => \+OK; EXEC"),
    Exchange(r"EXEC now => -EXECABORT; PING a b => -ERR wrong; EXISTS $k => :0"),
    Exchange("; ".join([_MULTI, *[f"SET $k {'x' * 250} => {_QUEUED}"] * 6, r"DISCARD => \+OK"])),
    Exchange(r"PING a b => -ERR wrong"),
    Exchange(f"{_MULTI}; {_SET}; HELLO 2 AUTH $n $n => -ERR; {_ABORTED}"),
    Exchange(f"{_MULTI}; {_SET}; FT.DROPINDEX $n DD => -ERR; {_ABORTED}"),
    Exchange(f"{_MULTI}; FT.SEARCH $n * => {_QUEUED}; {_SET}; {_ABORTED}"),
    Exchange(r"SUBSCRIBE $n => \*3; SET $k 1 => -ERR Can't; RESET => \+RESET; GET $k => \$-1"),
    Exchange(r"AUTH $n $n => -WRONGPASS; PING => \+PONG"),
    Exchange(
        r"ACL SETUSER visitor on nopass ~* +@all -get -keys -eval => \+OK; AUTH visitor any => \+OK; "
        r"GET $k => -NOPERM; SCAN 0 MATCH $k => \*2; KEYS * => -NOPERM; EVAL return 0 => -NOPERM; "
        f"{_MULTI}; GET $k => -NOPERM; {_ABORTED}"
    ),
    Exchange("ACL DELUSER $n => :0", audited=1),
    Exchange(
        f"{_MULTI}; CLIENT KILL USER $n => {_QUEUED}; GET $k => {_QUEUED}; EXEC => \\*2\r\n-", audited=1
    ),
    Exchange(r"PING => \+PONG; SENTINEL MASTERS => \*; SET $k 1 => -ERR; QUIT => \+OK", "sentinel"),
    Exchange(f"SET $k 1 => -MOVED; {_MULTI}; FLUSHALL => -READONLY; {_ABORTED}", "replica"),
    Exchange("EVAL 'redis.call([[SET]],ARGV[1],1)' 0 $k => -", "replica"),
    Exchange(f"MSET $k 1 $o 1 => -CROSSSLOT; EVAL {_WRITE} 2 $k $o => -CROSSSLOT", "primary"),
    Exchange(f"{_MULTI}; SET $k 1 => \\+|-MOVED; SET $o 1 => \\+|-MOVED; EXEC => -CROSSSLOT", "primary"),
    Exchange(r"PING => \+PONG; POST /; SET $k 1"),
    Exchange("SET $k 1", greeting=b"GET / HTTP/1.1\r\n"),
    Exchange(_OTHER_PROTOCOL, greeting=PROXY_SIGNATURE),
    Exchange(_OTHER_PROTOCOL, greeting=b"SSH-2.0\r\n"),
)


class Visitors:
    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self.counts = Counter[str]()
        self._cluster, self._rng = cluster, rng
        self._mean_us = 0
        self._keys: list[bytes] = []
        self._audit = BufferingHandler(maxsize)

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Keep the audit log's lines to this run."""
        level = audit_log.log.level
        with replaced(audit_log.log, handlers=[], propagate=False):
            audit_log.log.setLevel(logging.INFO)
            try:
                yield
            finally:
                audit_log.log.setLevel(level)

    def start(self, *, mean_ms: int) -> None:
        self._mean_us = mean_ms * MS
        self._keys = [b"untouched" + tag for tag in tags_of_group(self._cluster, 1)]
        if self._rng.random() < AUDITED_SHARE:
            audit_log.log.addHandler(self._audit)
        self._act()

    def stop(self) -> None:
        self._mean_us = 0

    def check(self) -> None:
        for key in self._keys:
            exists = read_at_leader(self._cluster, [b"EXISTS", key]) != b":0\r\n"
            Checker.REPLIES.require(not exists, f"a refused command has created {key!r}")

    def _act(self) -> None:
        if not self._mean_us:
            return
        self._cluster.events.after(self._rng.randrange(2 * self._mean_us), self._act)
        if self._cluster.processes and self._cluster.is_upgraded():
            self._visit(self._rng.choice(EXCHANGES))

    def _visit(self, exchange: Exchange) -> None:
        self.counts["visit"] += 1
        rng, name = self._rng, f"visit{self.counts['visit']}x"
        library = dump_libraries([_LIBRARY.encode()])
        words = {"$k": self._keys[0], "$o": self._keys[1], "$n": name.encode(), "$d": library}
        steps = [each.partition(" => ")[::2] for each in exchange.steps.split("; ")]
        commands = [[words.get(word, word.encode()) for word in shlex.split(each)] for each, _ in steps]
        patterns = [pattern.encode() for _, pattern in steps if pattern]
        session = rng.choice(self._cluster.processes).server.session(port=exchange.port, is_new=True)
        has_failed = False

        def hear(reply: bytes) -> None:
            nonlocal has_failed
            if has_failed:
                return
            Checker.REPLIES.require(bool(patterns), f"{commands} got the surplus reply {reply!r}")
            if not re.match(patterns.pop(0), reply, re.DOTALL):
                Checker.REPLIES.require(is_about_delivery(reply), f"one of {commands} got {reply!r}")
                has_failed = True
            elif exchange.audited and not patterns and audit_log.log.handlers:
                lines = [each.msg for each in self._audit.buffer if name in str(each.msg)]
                Checker.REPLIES.require(len(lines) == exchange.audited, f"{commands} was audited as {lines}")

        session.listen([], hear)
        if exchange.greeting:
            session.write(exchange.greeting + b"".join(map(encode_request, commands)))
        else:
            session.write(b"".join(map(encode_request, commands)), cut=rng.choice((1.0, 1.0, rng.random())))
        self._cluster.events.after(STAY_MS * MS, session.close)
