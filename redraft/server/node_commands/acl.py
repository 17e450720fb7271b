"""ACL: shows and changes the cluster's users.  ACL LOAD reads the file of the client's node."""

from __future__ import annotations

import os
import secrets
from dataclasses import replace
from functools import partial
from heapq import merge
from itertools import islice
from operator import itemgetter
from typing import Any, Final

from redraft.base.configuration.config_loader import user_lines_in
from redraft.base.errors import ConfigError
from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.acl import rules
from redraft.commands.acl.categories import CATEGORIES
from redraft.commands.acl.permissions import Reason
from redraft.commands.errors import READ_ONLY
from redraft.commands.gates import ONE_SERVER
from redraft.node.control.acl_file import Users, configured_users, save_users
from redraft.node.control.cluster_users import Edit
from redraft.node.runtime.scheduler import Event
from redraft.server.clients.waiting import BlockedOn
from redraft.server.protocol.resp_encoder import OK, Encoded, Members, Value
from redraft.server.sessions.handler import (
    ClusterCommand,
    Handler,
    begin_wait,
    in_task,
    on_all_nodes,
    parts_of_peers,
    save_file,
)
from redraft.server.sessions.session import Services, Session
from redraft.topology.users import DEFAULT_USER

GENPASS_BITS_MAX: Final = 4096
_ANY_USER: Final = b""
"""A name other than the default user's, whose logins may need no current copy of the users."""
_NO_FILE: Final = (
    "ERR This Redis instance is not configured to use an ACL file. "
    "The cluster stores its users without one; to use a file, start the node with --aclfile."
)

# ---- changes ----


def change_users(connection: Session, args: list[bytes], edit: Edit) -> Value:
    """Execute a command that changes users, and wait until the change is in force."""

    def edit_if_allowed(users: Users) -> Users:
        if connection.user is None or connection.user.check(args, connection.database) is not None:
            raise CommandError("NOPERM Another change came first and took away the permission. Not executed")
        if connection.is_fenced:  # This check also covers CONFIG SET requirepass.
            raise CommandError(READ_ONLY)
        return edit(users)

    begin_wait(connection, BlockedOn.USERS)
    connection.front.node.users.change(edit_if_allowed)
    return OK


@in_task
def _setuser(connection: Session, args: list[bytes]) -> Value:
    def edit(users: Users) -> Users:
        name = args[2]
        return users | {name: rules.apply_rules(users.get(name) or rules.new_user(name), args[3:])}

    return change_users(connection, args, edit)


@in_task
def _deluser(connection: Session, args: list[bytes]) -> Value:
    if DEFAULT_USER in args[2:]:
        raise CommandError("ERR The 'default' user cannot be removed")
    deleted = 0

    def edit(users: Users) -> Users:
        nonlocal deleted
        deleted = sum(users.pop(name, None) is not None for name in args[2:])
        return users

    change_users(connection, args, edit)
    return deleted


@in_task
def _load(connection: Session, args: list[bytes]) -> Value:
    config = connection.front.config
    file = config.file if config.user_lines else None
    for path in (config.aclfile, config.requirepass_file, file):
        # Reading a pipe would block the node.
        if path is not None and os.path.exists(path) and not os.path.isfile(path):
            raise CommandError(f"ERR {path} is not a regular file. The users are unchanged")
    try:
        if file is not None:
            config = replace(config, user_lines=user_lines_in(file))
        # Redis's CONFIG REWRITE always writes a line for the default user, which makes no list of users.
        has_list = config.aclfile or any(line.words[:1] != ["default"] for line in config.user_lines)
        users = configured_users(config) if has_list else None
    except ConfigError as failure:
        raise CommandError(f"ERR {failure} The users are unchanged") from None
    if users is None:
        raise CommandError(_NO_FILE)
    change_users(connection, args, lambda _before: users)
    connection.front.node.users.note_applied(users)
    return OK


def _save(connection: Session, args: list[bytes]) -> Value:
    if connection.front.config.aclfile is None:
        raise CommandError(_NO_FILE)
    _save_here(connection.front, args)
    parts_of_peers(connection, args, ONE_SERVER)
    return OK


def _save_for_peer(front: Services, args: list[bytes]) -> None:
    """Write this node's ACL file once its users include every change that has been acknowledged."""
    users = front.node.users
    users.confirm(_ANY_USER, partial((confirmed := Event[None]()).set, None))
    confirmed.result()
    if not users.is_current(_ANY_USER):
        raise CommandError("TRYAGAIN The node's copy of the users may be out of date")
    _save_here(front, args)


def _save_here(front: Services, _args: list[bytes]) -> None:
    """Write this node's ACL file, if it has one."""
    if (path := front.config.aclfile) is None:
        return
    cluster, saved = front.node.users, Users()
    try:
        save_file(front, lambda: saved.update(save_users(cluster.acl.users, path)))
    except ConfigError as failure:
        raise CommandError(f"ERR {failure}") from None
    if not cluster.has_pending_settings:
        cluster.note_applied(saved)


# ---- queries ----


def _getuser(connection: Session, args: list[bytes]) -> Value:
    user = connection.front.logins.users.get(args[2])
    if user is None:
        return None
    root, *others = map(rules.rules_by_subject, user.record.selectors)
    fields: dict[str, Value] = {
        "flags": Members(rules.flags_of(user.record)),
        "passwords": user.record.password_hashes,
        **root,
        "selectors": others,
    }
    return fields


def _list(connection: Session, _args: list[bytes]) -> Value:
    return [rules.describe(user.record) for user in connection.front.logins.users.values()]


def _users(connection: Session, _args: list[bytes]) -> Value:
    return list(connection.front.logins.users)


def _whoami(connection: Session, _args: list[bytes]) -> Value:
    return connection.user_name


def _dryrun(connection: Session, args: list[bytes]) -> Value:
    user = connection.front.logins.users.get(args[2])
    if user is None:
        raise CommandError(b"ERR User '%b' not found" % args[2])
    try:
        denial = user.check(args[3:], connection.database)
    except CommandError as failure:
        if failure.reply.startswith(b"-ERR unknown"):
            raise CommandError(b"ERR Command '%b' not found" % args[3]) from None
        raise
    return OK if denial is None or denial.reason is Reason.SORT_PATTERN else denial.explain(user.name)


def _only_argument(args: list[bytes], default: bytes) -> bytes:
    if len(args) > 3:
        raise CommandError(
            b"ERR unknown subcommand or wrong number of arguments for '%b'. Try ACL HELP." % args[1]
        )
    return args[2] if len(args) == 3 else default


def _cat(_connection: Session, args: list[bytes]) -> Value:
    if len(args) == 2:
        return list(CATEGORIES)
    name = _only_argument(args, b"")
    if name.lower() not in CATEGORIES:
        raise CommandError(b"ERR Unknown category '%.128b'" % name)
    return CATEGORIES[name.lower()]


def _genpass(_connection: Session, args: list[bytes]) -> Value:
    bits = arguments.integer(_only_argument(args, b"256"))
    if not 0 < bits <= GENPASS_BITS_MAX:
        raise CommandError(
            "ERR ACL GENPASS argument must be the number of bits for the output password, "
            f"a positive number up to {GENPASS_BITS_MAX}"
        )
    digits = (bits + 3) // 4
    return secrets.token_hex(digits)[:digits]


def _log_count(args: list[bytes]) -> int | None:
    """Return how many entries ACL LOG asks for, or None for RESET."""
    argument = _only_argument(args, b"10")
    return None if argument.lower() == b"reset" else max(arguments.integer(argument), 0)


def _log_entries(front: Services, args: list[bytes]) -> list[dict[str, Value]]:
    entries, count = front.logins.denials.entries, _log_count(args)
    if count is None:
        entries.clear()
    return [
        {
            "count": entry.count,
            **entry.event._asdict(),
            "age-seconds": b"%.3f" % (max(front.node.wall_ms() - entry.updated_ms, 0) / 1000),
            "client-info": entry.client_info.encode(errors="surrogateescape"),
            "entry-id": entry.entry_id,
            "timestamp-created": entry.created_ms,
            "timestamp-last-updated": entry.updated_ms,
        }
        for entry in islice(entries, count)
    ]


def _log(connection: Session, args: list[bytes], parts: list[Any]) -> Value:
    if (count := _log_count(args)) is None:
        return OK
    shown = list(islice(merge(*parts, key=itemgetter("timestamp-last-updated"), reverse=True), count))
    if connection.proto == 3:
        for entry in shown:
            entry["age-seconds"] = Encoded(b",%b\r\n" % entry["age-seconds"])
    return shown


SUBCOMMANDS: dict[bytes, Handler] = {
    b"cat": _cat,
    b"deluser": _deluser,
    b"dryrun": _dryrun,
    b"genpass": _genpass,
    b"getuser": _getuser,
    b"list": _list,
    b"load": _load,
    b"log": on_all_nodes(_log_entries, _log),
    b"save": ClusterCommand(_save, _save_for_peer),
    b"setuser": _setuser,
    b"users": _users,
    b"whoami": _whoami,
}
