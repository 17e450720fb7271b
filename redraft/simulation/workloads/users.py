"""An operator keeps changing the password of a restricted user, while a client logs in through any node.

- Once a change is acknowledged, no node accepts an earlier password.
- Every node accepts the acknowledged password until the next change begins.
- The user can write its own keys and no others: alone, in a transaction and in a script.
"""

from __future__ import annotations

import random
from collections import Counter

from redraft.simulation.workloads.clients import outcome_of
from redraft.simulation.workloads.single_commands import names_in_each_group
from redraft.simulation.world.cluster import Cluster
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Process
from redraft.simulation.world.server import OnReplies, Session
from redraft.simulation.world.violations import Checker
from redraft.tools.consistency.history import Outcome

USER = b"restricted"
CHANGE_SHARE = 0.2
"""The fraction of actions that change the password rather than log in."""
_CALL = b"return redis.call(unpack(ARGV))"
_DENIALS = (b"-NOPERM", b"-ERR ACL failure in script")


class Users:
    """An operator and a client that take turns.  Passwords are consecutive numbers."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self.counts = Counter[str]()
        self.unanswered = 0
        self._cluster, self._rng = cluster, rng
        self._begun = self._acknowledged = 0
        self._mean_us = 0

    def start(self, *, mean_ms: int) -> None:
        """Change the password and log in at random times and nodes."""
        self._mean_us = mean_ms * MS
        self._act()

    def stop(self) -> None:
        self._mean_us = 0

    def check(self) -> None:
        """Do nothing, because each reply is checked when it arrives."""

    def _act(self) -> None:
        if not self._mean_us:
            return
        rng = self._rng
        self._cluster.events.after(int(rng.expovariate(1 / self._mean_us)) + 1, self._act)
        if self.unanswered or not (alive := self._cluster.processes):
            return
        if not self._acknowledged or rng.random() < CHANGE_SHARE:
            self.change_password(rng.choice(alive))
        else:
            self.log_in(rng.choice(alive), self._acknowledged - rng.choice((0, 0, 0, 1)))

    def change_password(self, process: Process) -> None:
        """Give the user its next password."""
        self._begun += 1
        password, session = self._begun, process.server.session()

        def then(replies: list[bytes] | None) -> None:
            session.release()
            if replies and outcome_of(replies[0]) is Outcome.OK:
                self._acknowledged = password
                self.counts["change_password"] += 1

        rules = [b"reset", b"on", b">%d" % password, b"~own*", b"+@all"]
        self._send(session, [[b"ACL", b"SETUSER", USER, *rules]], then)

    def log_in(self, process: Process, password: int) -> None:
        """Log in with a password, and write if the node accepts it."""
        session, is_outdated = process.server.session(), password < self._acknowledged

        def then(replies: list[bytes] | None) -> None:
            if replies and replies[0].startswith(b"-WRONGPASS"):
                Checker.REPLIES.require(password < self._begun, "the current password was refused")
                self.counts["refuse_password"] += 1
            elif replies and outcome_of(replies[0]) is Outcome.OK:
                Checker.REPLIES.require(not is_outdated, "an outdated password was accepted")
                self._write(session)
                return
            session.close()

        self._send(session, [[b"AUTH", USER, b"%d" % password]], then)

    def _write(self, session: Session) -> None:
        rng, is_forbidden = self._rng, self._rng.random() < 0.5
        first = rng.choice(names_in_each_group(self._cluster, b"own", 1))
        second = rng.choice(names_in_each_group(self._cluster, b"foreign" if is_forbidden else b"own", 1))
        write = [b"MSET", first, b"", second, b""]
        commands = rng.choice(([write], [[b"MULTI"], write, [b"EXEC"]], [[b"EVAL", _CALL, b"0", *write]]))

        def then(replies: list[bytes] | None) -> None:
            session.close()
            if (
                replies
                and replies[-1].startswith(b"-")
                and any(each.startswith(_DENIALS) for each in replies)
            ):
                Checker.REPLIES.require(is_forbidden, f"the user was denied its own keys: {commands}")
                self.counts["deny_write"] += 1
            elif replies and outcome_of(replies[-1]) is Outcome.OK:
                Checker.REPLIES.require(not is_forbidden, f"the user has written a foreign key: {commands}")

        self._send(session, commands, then)

    def _send(self, session: Session, commands: list[list[bytes]], then: OnReplies) -> None:
        def answered(replies: list[bytes] | None) -> None:
            self.unanswered -= 1
            then(replies)

        self.unanswered += 1
        session.send(commands, answered)
