"""Makes a cluster's rules of change streams match a table, as an ordinary client."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from itertools import chain

from redraft.base.databases import database_of, name_of, prefix_of
from redraft.commands.arguments import INT32_MAX
from redraft.tools.client import Client, Command, RefusedError
from redraft.tools.transfer.records import quoted
from redraft.topology.change_rules import ChangeRule, RuleTable


def drop_rules(client: Client, *, kept: Mapping[bytes, ChangeRule]) -> None:
    """Drop every rule, unless `kept` has one that records the same changes in the same stream."""
    [rows] = client.pipeline_in(0, [("CHANGES", "LIST")])
    for row in rows if isinstance(rows, list) else ():  # A restricted user lacks the command.
        found = dict(zip(row[::2], row[1::2], strict=True))
        rule = kept.get(prefix_of(found[b"stream-db"]) + found[b"stream"])
        recorded = found[b"db"], tuple(found[b"prefixes"]), found[b"values"]
        if rule is None or recorded != (rule.database, rule.prefixes, rule.value_bytes_max):
            client.call_in(found[b"stream-db"], [("CHANGES", "DROP", found[b"stream"])])


def add_rules(client: Client, new: RuleTable, old: RuleTable, say: Callable[[str], None]) -> None:
    """Add the rules that differ from those in `old`, and print a note for each that the cluster refuses."""
    for stream, rule in new.rules.items():
        expires_ms = new.expires_ms.get(stream)
        if (rule, expires_ms) != (old.rules.get(stream), old.expires_ms.get(stream)):
            try:
                _add(client, rule, expires_ms)
            except RefusedError as error:
                say(f"Left behind: the rule of the change stream {quoted(name_of(stream))}. {error}")


def _add(client: Client, rule: ChangeRule, expires_ms: int | None) -> None:
    limits = {
        "VALUES": rule.value_bytes_max,
        "MAXLEN": rule.length_max,
        "MAXAGE": rule.age_s_max,
        "MAXBYTES": rule.bytes_max,
    }
    if expires_ms is not None:  # A rule whose time is up is still added, so that it deletes its stream.
        [(now_s, _)] = client.call_in(0, [("TIME",)])
        limits["EX"] = min(max(1, expires_ms // 1000 - int(now_s)), INT32_MAX)
    prefixes = chain.from_iterable((b"PREFIX", each) for each in rule.prefixes)
    options = chain.from_iterable((name, str(limit)) for name, limit in limits.items() if limit)
    words: Command = ("CHANGES", "ADD", name_of(rule.stream), "DB", rule.database, *prefixes, *options)
    client.call_in(database_of(rule.stream), [words])
