"""The fast path takes no command that `User.check` would refuse."""

from __future__ import annotations

import random
import socket
from array import array
from select import EPOLLIN

import pytest

from redraft.accel.multiplexer import Multiplexer, Profile, Role
from redraft.accel.scan import SLOTS, configure
from redraft.base.resp import encode_request
from redraft.commands.acl.permissions import User
from redraft.commands.table.all_commands import COMMANDS, scan_table
from redraft.server.execution.fast_path_rules import ROLES
from tests.support.server.harness import Site

NAMES = [b"a", b"b", b"app:1", b"get", b""]
RULES = [
    "+@all", "-@read", "-@write", "-@slow", "-object|freq", "+get|a", "~*", "~a", "~app:*", "%R~*", "%R~[ab]",
    "%W~?", "%W~*", "&a", "&*",
]  # fmt: skip
TAKEN = [row for row, role in zip(COMMANDS, ROLES, strict=True) if role not in {Role.OTHER, Role.SCRIPT}]


def random_user(rng: random.Random) -> User:
    with Site() as site:
        client = site.client()
        client.ask("ACL", "SETUSER", "u", "(+@all %R~a %W~b ~app:* &b)")
        for _ in range(8):  # some are refused, such as a pattern after ~*
            selector = "({})".format(" ".join(["+@all", *rng.sample(RULES, 2)]))
            client.ask("ACL", "SETUSER", "u", rng.choice([*RULES, "+@all", selector]))
        return site.front.logins.users[b"u"]


@pytest.mark.parametrize("seed", range(12))
def test_fast_path_takes_only_what_the_user_may_do(seed: int) -> None:
    """For every command that it takes at all, with several selectors, and with keys to read or write only."""
    configure(scan_table())
    rng, groups, taken = random.Random(seed), array("H", [1]) * SLOTS, 0
    user, multiplexer = random_user(rng), Multiplexer(scan_table(), 1000, 10, 100, 1000, 1000, 10)
    ours, theirs = socket.socketpair()
    with ours, theirs:
        for command in TAKEN * 4:
            row = rng.choice(command.subcommands or (command,))
            words = row.name.split(b"|")
            words += rng.choices(NAMES, k=abs(row.arity) - len(words) + rng.randrange(3) * (row.arity < 0))
            multiplexer.attach(ours.fileno(), 1, Profile(2, groups, permits=user.permits(0)))
            theirs.send(encode_request(words) + encode_request([b"PING"]) * bool(command.subcommands))
            if not multiplexer.receive([(ours.fileno(), EPOLLIN)], 0.0, ROLES, lambda _group: False)[0]:
                assert user.check(words, 0) is None, words
                taken += 1
            multiplexer.detach(ours.fileno())
    assert taken > len(TAKEN) // 4
