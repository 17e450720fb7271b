"""The commands of Redis 8 and Valkey 9 that redraft does not support, with the reasons.

Error messages, the documentation and ACLs all use this list.  The error for such a command begins like the
error for any unknown command, because clients detect features by that text.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from redraft.commands.errors import unknown_command

UNSUPPORTED: Final = (
    (
        "ft.dictadd ft.dictdel ft.dictdump ft.spellcheck ft.sugadd ft.sugdel ft.sugget ft.suglen ft.synadd "
        "ft.syndump ft.synupdate",
        "search has no spelling correction, suggestions or synonyms",
    ),
    ("ft.explain ft.explaincli", "search does not show query plans"),
    ("ft.add ft.del ft.get ft.mget", "documents are written and read as hashes or JSON"),
    (
        "vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim",
        "vector sets are not part of redraft",
    ),
    ("ts.*", "time series are not part of redraft"),
    (
        "arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset "
        "arnext arop arring arscan arseek arset",
        "arrays are not part of redraft",
    ),
    (
        "cf.* cms.* tdigest.* topk.*",
        "Cuckoo filters, Count-Min sketches, t-digests and Top-K are not part of redraft",
    ),
    ("bf.load", "it takes the internal state of valkey-bloom's filters"),
    ("script|debug", "there is no debugger for scripts"),
    (
        "restore-asking trimslots cluster|syncslots cluster|flushslot",
        "the cluster copies and deletes the keys of migrating slots itself",
    ),
    (
        "cluster|migrateslots cluster|getslotmigrations cluster|cancelslotmigrations",
        "`CLUSTER MIGRATION` and `redraft slots` start, list and cancel migrations",
    ),
    ("replicaof slaveof failover", "groups replicate with Raft and elect their leaders"),
    ("client|import-source", "there is no import mode; `redraft import` copies a live server"),
    (
        "hotkeys hotkeys|get hotkeys|help hotkeys|reset hotkeys|start hotkeys|stop",
        "CPU time and traffic are not measured by key; `redraft top` shows hot slots",
    ),
    ("module|load module|loadex module|unload", "no modules can be loaded"),
    ("pfdebug pfselftest", "they test Redis itself"),
)
"""Pairs of space-separated command names and why they are unsupported.  `prefix.*` covers a whole module."""

_REASONS: Final = {name.encode(): reason for names, reason in UNSUPPORTED for name in names.split()}
_NAME_BYTES_MAX: Final = max(map(len, _REASONS))


def reason_for(name: bytes) -> str | None:
    """Return why a command or `container|subcommand` is unsupported, or None if it is not listed."""
    name = name[: _NAME_BYTES_MAX + 1].lower()
    prefix, dot, _ = name.partition(b".")
    return _REASONS.get(name) or _REASONS.get(prefix + dot + b"*")


def with_reason(text: bytes, name: bytes) -> bytes:
    """Append to an unknown-command error the reason why the command is unsupported, if one is listed."""
    reason = reason_for(name)
    return text if reason is None else b"%b (%b)" % (text.rstrip(), reason.replace("`", "").encode())


def missing_command(words: Sequence[bytes]) -> bytes:
    """Return the error for a command that is not in the command table."""
    return with_reason(unknown_command(words), words[0])
