"""The command table's rows for change streams, which the client's node executes for the whole cluster."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from redraft.commands.command import WITH_ARGUMENTS, Command, make_command
from redraft.commands.semantics import RELEASE_0_7

_changes = partial(make_command, group="stream", since="7.0.0", local=True, semantics=RELEASE_0_7)
_waiting = partial(_changes, no_multi=True, complexity="O(N)", tips="nondeterministic_output")
_write = partial(_waiting, categories="stream write slow dangerous", audit=WITH_ARGUMENTS)


def _after_db(words: Sequence[bytes]) -> list[int]:
    return [at + 1 for at in range(3, len(words) - 1, 2) if words[at].lower() == b"db"]


_SUBCOMMANDS = (
    _write("changes|add", -3, "write noscript", (2, 2, 1), "RW insert delete",
           summary="Records the changes of keys with some prefixes in a stream",
           usage="key PREFIX prefix [PREFIX prefix ...] [DB db] [VALUES bytes] [MAXLEN count] "
                 "[MAXAGE seconds] [MAXBYTES bytes] [EX seconds]",
           databases=_after_db),
    _write("changes|drop", 3, "write noscript", (2, 2, 1), "RW update",
           summary="Stops recording changes in a stream", usage="key"),
    _changes("changes|help", 2, "loading stale", summary="Lists the CHANGES subcommands"),
    _waiting("changes|list", 2, "readonly noscript", summary="Lists the rules of change streams"),
    _waiting("changes|sync", 3, "readonly noscript", (2, 2, 1), "RO access", usage="key",
             summary="Waits until a stream has all acknowledged changes, and returns its last ID"),
)  # fmt: skip

CHANGES: tuple[Command, ...] = (
    _changes("changes", -2, summary="Manages change streams", complexity="Depends on the subcommand",
             subcommands=_SUBCOMMANDS),
)  # fmt: skip
