"""Users, verdicts, errors and categories are those of a real redis-server."""

from __future__ import annotations

import pytest

from redraft.commands.acl.categories import CATEGORIES, is_absent
from redraft.commands.table.all_commands import ROWS
from tests.support.acl.generated import CATEGORIES_IN_7_2, OWN, random_user, recorded
from tests.support.campaign import seeds
from tests.support.commands.oracle import Oracle
from tests.support.server.harness import Site


def names(reply: bytes) -> set[bytes]:
    """The strings of an array."""
    return set(reply.split(b"\r\n")[2::2])


@pytest.mark.slow
def test_acl_replies_are_those_of_redis_7_2(site: Site) -> None:
    """Byte for byte: logins, refusals, each key of each command, generated users."""
    client = site.client()
    replies = [(words, client.ask(*words), theirs) for words, theirs in recorded()]
    assert len(replies) > 3000
    assert not [each for each in replies if each[1] != each[2]]


def test_generated_users_get_the_verdicts_of_redis(site: Site, redis_7_0: Oracle) -> None:
    """Redis 7.0 does not name the user, and shows rules in another way."""
    client = site.client()
    commands = sorted((ROWS.keys() - OWN) & names(redis_7_0.ask([b"COMMAND", b"LIST"])))
    for seed in seeds(15, 200):
        for words in random_user(1000 + seed, commands):
            ours, theirs = client.ask(*words), redis_7_0.ask(words)
            if words[1] not in (b"GETUSER", b"LIST"):
                assert ours.rpartition(b" has no ")[2] == theirs.rpartition(b" has no ")[2], (seed, words)


def test_commands_are_in_the_categories_of_redis(site: Site, redis_7_0: Oracle) -> None:
    """Each of COMMAND LIST that the server knows."""
    client = site.client()
    shared = (names(client.ask("COMMAND", "LIST")) - OWN) & names(redis_7_0.ask([b"COMMAND", b"LIST"]))
    assert all(ROWS[name].since >= "7.2" or b"." in name for name in ROWS.keys() - shared - OWN)
    for category in sorted(CATEGORIES_IN_7_2):
        words = [b"ACL", b"CAT", category]
        assert names(client.ask(*words)) & shared == names(redis_7_0.ask(words)) & shared, category
    assert all(map(is_absent, (b"pfdebug", b"module|load", b"ft.sugadd", b"bf.load", b"@timeseries")))


def test_administration_has_its_own_category() -> None:
    """`+@write` and the like allow none of it, and `-@admin` or `-@dangerous` forbid all of it."""
    assert set(CATEGORIES[b"redraft"]) == {
        name for name in OWN if name.startswith((b"redraft|", b"cluster|"))
    }
    for name in CATEGORIES[b"redraft"]:
        assert set(ROWS[name].categories) == {"redraft", "admin", "dangerous", "slow"}
