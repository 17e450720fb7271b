"""The command table: consistent, and equal to Redis's COMMAND INFO and COMMAND DOCS."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

import hiredis
import msgspec
import pytest

from redraft.commands.acl.categories import commands_of, is_absent
from redraft.commands.command import Command, CommandKind
from redraft.commands.table.all_commands import COMMAND_IDS, COMMANDS, COMMANDS_BY_NAME, ROWS, scan_table
from redraft.commands.table.unsupported import UNSUPPORTED, reason_for
from redraft.commands.table.usage_syntax import Argument, arguments_of
from tests.support.acl.generated import OWN
from tests.support.commands.newer_servers import NewerOracle
from tests.support.commands.oracle import Oracle
from tests.support.server.harness import Site

ALL = [row for command in COMMANDS for row in (command, *command.subcommands)]
OF_MODULES = {row.name for row in ALL if b"." in row.name}
"""Neither oracle has modules."""
OURS = OWN | {b"client|maint_notifications"}
"""The commands that only redraft has: those of administrators, and any that are added to this set."""
NEWER = {row.name for row in ALL if tuple(map(int, row.since.split("."))) >= (7, 2)} - OF_MODULES - OURS
LATER = OURS | OF_MODULES | NEWER
"""Not in Redis 7.0."""
ARITIES_BEFORE = {b"zrank": 3, b"zrevrank": 3}
"""WITHSCORE came with 7.2."""
NOSCRIPT_BEFORE = {b"blpop", b"brpop", b"blmove", b"brpoplpush", b"bzpopmin", b"bzpopmax", b"wait"}
"""Scripts may call these since 7.2."""
AS_IN_7_2 = {("waitaof", "flags"), ("waitaof", "categories"), ("cluster|myshardid", "flags")}
"""Facts that Redis has changed since."""


def test_table_has_one_id_per_command() -> None:
    """The id is the position in the table."""
    for number, facts in enumerate(scan_table()):
        assert COMMANDS[number].name == facts[0]
        assert COMMAND_IDS[facts[0]] == number
        assert COMMANDS_BY_NAME[facts[0]] is COMMANDS[number]


def test_table_has_a_handler_for_each_group_command() -> None:
    """Or subcommands with handlers."""
    for command in ALL:
        assert command.kind is CommandKind.LOCAL or command.handler or command.subcommands, command.name
        assert not command.all_groups or command.kind is not CommandKind.LOCAL, command.name


def test_table_has_key_specs_for_movable_keys() -> None:
    """Without them a request could be sent to any group."""
    assert all(command.key_specs for command in ALL if command.has_movable_keys)


def test_scan_table_marks_keyspace_commands_as_local() -> None:
    """So the node handles them first."""
    kinds = {facts[0]: facts[1] for facts in scan_table()}
    assert kinds[b"dbsize"] == kinds[b"ping"] == CommandKind.LOCAL
    assert kinds[b"get"] == kinds[b"xinfo"] == CommandKind.READ
    assert kinds[b"object"] == CommandKind.LOCAL
    assert kinds[b"set"] == CommandKind.WRITE


@pytest.mark.parametrize(
    "command",
    [pytest.param(row, id=row.name.decode()) for row in ALL if row.name not in LATER],
)
def test_table_row_equals_command_info(redis_7_0: Oracle, command: Command) -> None:
    """Arity, flags, keys and categories."""
    redis_7_0.reset(2)
    reply = redis_7_0.ask([b"COMMAND", b"INFO", command.name]).split(b"\r\n")
    at = reply.index(command.name) + 1
    assert int(reply[at][1:]) == ARITIES_BEFORE.get(command.name, command.arity)
    flags = int(reply[at + 1][1:])
    dropped = {"noscript"} if command.name in NOSCRIPT_BEFORE else set()
    assert {word[1:].decode() for word in reply[at + 2 : at + 2 + flags]} - dropped == set(command.flags)
    at += 2 + flags
    assert tuple(int(word[1:]) for word in reply[at : at + 3]) == command.keys
    categories = int(reply[at + 3][1:])
    assert {word[2:].decode() for word in reply[at + 4 : at + 4 + categories]} == set(command.categories)


@pytest.mark.parametrize(
    "command", [row for row in ALL if row.name not in LATER], ids=lambda row: row.name.decode()
)
def test_table_row_has_since_and_group_of_command_docs(redis_7_0: Oracle, command: Command) -> None:
    """The group, and the version that added the command."""
    redis_7_0.reset(2)
    parent = command.name.partition(b"|")[0]
    reply = redis_7_0.ask([b"COMMAND", b"DOCS", parent])
    start = reply.index(b"\r\n%b\r\n" % command.name)
    since = re.search(rb"\r\nsince\r\n\$\d+\r\n([^\r]+)", reply[start:])
    group = re.search(rb"\r\ngroup\r\n\$\d+\r\n([^\r]+)", reply[start:])
    assert since is not None
    assert group is not None
    assert (since[1].decode(), group[1].decode()) == (command.since, command.group)


@pytest.mark.parametrize("command", ALL, ids=lambda row: row.name.decode())
def test_table_usage_can_be_parsed(command: Command) -> None:
    """The parsed line has as many keys as the command."""
    names = [argument.type for argument in arguments_of(command.usage)]
    if command.keys[0] and not any("not_key" in spec.flags for spec in command.key_specs):
        assert names[: command.keys[0]].count("key") + names.count("block") >= 1


def test_usage_of_set_is_parsed() -> None:
    """Brackets are optional arguments, bars alternatives, upper-case words tokens."""
    key, value, condition, get, expiry = arguments_of(COMMANDS_BY_NAME[b"set"].usage)
    assert (key, value) == (Argument("key", "key"), Argument("value", "string"))
    assert (condition.type, condition.optional) == ("oneof", True)
    assert [part.token for part in condition.parts] == ["NX", "XX", "IFEQ", "IFNE", "IFDEQ", "IFDNE"]
    assert get == Argument("get", "pure-token", token="GET", optional=True)
    assert [part.token for part in expiry.parts] == ["EX", "PX", "EXAT", "PXAT", "KEEPTTL"]
    assert [part.type for part in expiry.parts] == ["integer"] * 2 + ["unix-time"] * 2 + ["pure-token"]


def test_usage_with_repeated_arguments() -> None:
    """`key [key ...]` is one repeated argument; pairs form a block."""
    assert arguments_of("key [key ...]") == (Argument("key", "key", multiple=True),)
    (pairs,) = arguments_of("key value [key value ...]")
    assert (pairs.type, pairs.multiple) == ("block", True)
    assert arguments_of("[section [section ...]]") == (
        Argument("section", "string", optional=True, multiple=True),
    )


def test_table_and_unsupported_commands_cover_redis(redis_7_0: Oracle) -> None:
    """Every command of Redis 7.0 is in one of the two lists."""
    redis_7_0.reset(2)
    docs = redis_7_0.ask([b"COMMAND", b"DOCS"])
    named = set(re.findall(rb"\r\n\$\d+\r\n([a-z_|-]+)\r\n\*\d+\r\n\$7\r\nsummary\r\n", docs))
    containers = {name.partition(b"|")[0] for name in named if b"|" in name}
    unsupported = {name.encode() for names, _ in UNSUPPORTED for name in names.split()}
    ours = {row.name for row in ALL}
    assert named - containers - ours - unsupported == set()


def _parsed(reply: bytes) -> Any:
    reader = hiredis.Reader(encoding="latin-1")
    reader.feed(reply)
    return reader.gets()


def _facts_in_info(rows: list[Any]) -> Iterator[tuple[str, dict[str, Any]]]:
    for name, arity, flags, first, last, step, categories, _tips, specs, subcommands in rows:
        keys = [[sorted(spec["flags"]), spec["begin_search"], spec["find_keys"]] for spec in specs]
        facts = {"arity": arity, "keys": [first, last, step], "key_specs": keys}
        yield name, facts | {"flags": sorted(flags), "categories": sorted(categories)}
        yield from _facts_in_info(subcommands)


def _facts_in_docs(docs: dict[str, Any]) -> Iterator[tuple[str, dict[str, Any]]]:
    for name, each in docs.items():
        yield name, {"since": each["since"], "group": each["group"]}
        yield from _facts_in_docs(each.get("subcommands", {}))


def facts_of(oracle: NewerOracle) -> dict[str, dict[str, Any]]:
    """Return the facts about all commands of a server, by name; new rows need no new recording."""
    oracle.reset(3)
    info, docs = (
        msgspec.msgpack.decode(
            oracle.ask_reduced(
                words, lambda reply, find=find: msgspec.msgpack.encode(dict(find(_parsed(reply))))
            )
        )
        for words, find in (([b"COMMAND"], _facts_in_info), ([b"COMMAND", b"DOCS"], _facts_in_docs))
    )
    return {name: facts | docs[name] for name, facts in info.items()}


def test_newer_rows_equal_those_of_redis_8_or_else_valkey_9(
    redis_8: NewerOracle, valkey_9: NewerOracle
) -> None:
    """Arity, flags, keys, key specifications, categories, group and version."""
    theirs = facts_of(valkey_9) | facts_of(redis_8)
    with Site() as site:
        client = site.client()
        client.ask("HELLO", "3")
        info = dict(_facts_in_info(_parsed(client.ask("COMMAND"))))
        docs = dict(_facts_in_docs(_parsed(client.ask("COMMAND", "DOCS"))))
    differences = [
        f"{name}: {fact} is {ours}, not {theirs[name][fact]}"
        for name in sorted(map(bytes.decode, NEWER))
        for fact, ours in (info[name] | docs[name]).items()
        if ours != theirs[name][fact] and (name, fact) not in AS_IN_7_2
    ]
    assert not differences, "\n".join(differences)


def test_every_command_of_redis_8_and_valkey_9_is_built_or_has_a_reason(newer_server: NewerOracle) -> None:
    """Subcommands too; and ACL rules may name each of them, and each category."""
    theirs = facts_of(newer_server)
    names = {name.lower().encode() for name in theirs}
    assert len(names) > 390
    assert {name for name in names - ROWS.keys() if reason_for(name) is None} == set()
    categories = {each.encode() for facts in theirs.values() for each in facts["categories"]}
    assert all(commands_of(name) or is_absent(name) for name in names | categories)


def test_unsupported_commands_exist_elsewhere(redis_8: NewerOracle, valkey_9: NewerOracle) -> None:
    """None is misspelt, and none is in the table."""
    unsupported = {name for names, _ in UNSUPPORTED for name in names.split() if "." not in name}
    theirs = set(map(str.lower, facts_of(redis_8) | facts_of(valkey_9)))
    assert unsupported <= theirs - {row.name.decode() for row in ALL}
