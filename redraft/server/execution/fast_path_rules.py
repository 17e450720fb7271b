"""Builds the tables that tell the multiplexer which commands the fast path may accept.

The tables give each command's role and, for a restricted user, the commands and key patterns that the user's
first few ACL selectors definitely allow.  Everything else goes to the planner, which alone rejects commands.
"""

from __future__ import annotations

from typing import Final

from redraft.accel.multiplexer import Profile, Role, Watch
from redraft.base.databases import prefix_of
from redraft.base.limits import CLIENT_READ_BYTES
from redraft.commands.blocking.pop_runs import POPS
from redraft.commands.command import Command, CommandKind
from redraft.commands.reply import bulk
from redraft.commands.table.all_commands import COMMAND_IDS, COMMANDS, COMMANDS_BY_NAME
from redraft.commands.table.scripting import SCRIPT_CALLS
from redraft.server.sessions.multi import WatchedKeys
from redraft.server.sessions.session import Session
from redraft.transactions.requests.plan import MIXABLE

_MULTI, _EXEC, _WATCH = (COMMANDS_BY_NAME[name] for name in (b"multi", b"exec", b"watch"))
_NOT_WATCHING: Final = Watch()
_FOR_THE_PLANNER: Final = Watch(words=1)


def _role(command: Command) -> Role:
    if command in SCRIPT_CALLS:
        return Role.SCRIPT
    if COMMAND_IDS[command.name] in POPS:
        return Role.POP
    if command.name in MIXABLE:
        return Role.DIVISIBLE if command.divides_by_key else Role.JOINABLE
    if command.kind is not CommandKind.LOCAL:
        return Role.CONTAINER if command.subcommands or command.no_multi else Role.PLAIN
    # The local commands that pass this test change no session state.
    if command.in_scripts and not (command.subcommands or command.databases):
        assert command.channels or not command.keys[0], "the multiplexer would not check its keys"
        return Role.EARLY if command.runs_early else Role.LATE if command.pipelined else Role.OTHER
    return {_MULTI: Role.MULTI, _EXEC: Role.EXEC, _WATCH: Role.WATCH}.get(command, Role.OTHER)


ROLES: Final = bytes(map(_role, COMMANDS))

OBSERVED_ROLES: Final = bytes(
    role if role in {Role.PLAIN, Role.JOINABLE, Role.DIVISIBLE, Role.CONTAINER, Role.SCRIPT} else Role.OTHER
    for role in ROLES
)
"""The command roles while MONITOR or SLOWLOG shows every command.

Transactions and local commands are excluded, because bundles preserve neither their order nor their words.
"""


def profile_of(connection: Session) -> Profile:
    """Return the session state that the multiplexer needs for a logged-in client."""
    scanner, user, watched = connection.scanner, connection.user, connection.watched
    assert user is not None
    return Profile(
        connection.proto,
        scanner.groups,
        scanner.one_slot,
        scanner is not connection.port.scanner,
        prefix_of(connection.database),
        None if user.may_do_everything else user.permits(connection.database),
        _NOT_WATCHING if watched is None else watch_of(watched),
        connection.port.splits_commands,
    )


def watch_of(watched: WatchedKeys) -> Watch:
    """Encode the watched keys for the multiplexer's next EXEC, or leave that EXEC to the planner."""
    if watched.size > CLIENT_READ_BYTES or len(groups := watched.groups) > 1:
        return _FOR_THE_PLANNER
    data = b"".join([bulk(b"%d" % each.since) + bulk(key) for key, each in watched.keys.items()])
    return Watch(groups.pop(), 2 * len(watched.keys), data)
