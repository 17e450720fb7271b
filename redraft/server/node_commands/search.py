"""Connects the `FT.*` commands to a client's session.  Every port answers for the whole cluster."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from redraft.base.errors import CorruptionError
from redraft.base.long_reply import LongReply
from redraft.base.resp import CommandError
from redraft.commands.acl.permissions import command_of
from redraft.commands.errors import INTERNAL_ERROR, OVER_MEMORY, READ_ONLY
from redraft.node.runtime.scheduler import Event, current_task
from redraft.node.transport.client_messages import ReadCursor
from redraft.search.catalog import UNKNOWN_INDEX, find
from redraft.search.model.arguments import Arguments, unsupported
from redraft.search.model.limits import NAME_BYTES_MAX, RESULTS_MAX
from redraft.search.model.schema import Definition
from redraft.server.clients.waiting import BlockedOn
from redraft.server.node_commands import config
from redraft.server.protocol.resp_encoder import OK, Encoded, Members, Value
from redraft.server.sessions import authentication
from redraft.server.sessions.handler import Handler, Reply, in_task
from redraft.server.sessions.session import Session
from redraft.topology.users import READ

if TYPE_CHECKING:
    from redraft.search.commands import Authorize, Search

_SETTINGS: Final = {b"DEFAULT_DIALECT": "search-default-dialect", b"TIMEOUT": "search-timeout"}
"""Maps the options of FT.CONFIG that can change to their names in CONFIG."""
_FIXED: Final = {
    b"DEFAULT_SCORER": "BM25STD",
    b"MAXSEARCHRESULTS": str(RESULTS_MAX),
    b"MINPREFIX": "1",
    b"ON_TIMEOUT": "fail",
}


def _guarded(handler: Callable[[Session, list[bytes]], Value | LongReply]) -> Handler:
    """Wrap a search handler to run as a task, and to turn unexpected exceptions into error replies.

    Search changes data only through the log, so a bug in it needn't stop the node.
    """

    def handle(connection: Session, args: list[bytes]) -> Value | Reply:
        try:
            value = handler(connection, args)
        except (CommandError, CorruptionError, OSError):
            raise
        except Exception:
            logging.getLogger("redraft.search").exception("internal error in a search command:")
            raise CommandError(INTERNAL_ERROR) from None
        if not isinstance(value, LongReply):
            return value
        if not connection.may_wait:  # A transaction joins its replies.
            return Encoded(value.whole())
        connection.reply(value)
        return Reply.LATER

    return in_task(handle)


def _value_of(reply: bytes | LongReply) -> Encoded | LongReply:
    return reply if isinstance(reply, LongReply) else Encoded(reply)


def _authorize(connection: Session, args: list[bytes], definition: Definition, access: int) -> None:
    """Raise CommandError unless the client may use all keys that an index can cover."""
    if connection.database:
        is_new = not definition.id
        raise CommandError(
            "Cannot create index on db != 0" if is_new else "ERR Indexes can be used only in database 0"
        )
    user = connection.user
    if user is None or not user.may_use_prefixes(args, 0, definition.prefixes, access):
        authentication.record(connection, "key", definition.name, user.name if user else b"")
        raise CommandError("NOPERM User does not have the required permissions to query the index")


def _query(
    method: Callable[[Search], Callable[[Definition, list[bytes], int], bytes | LongReply]],
    missing: bytes = b"",
) -> Handler:
    """Return the handler of a command that reads an index.  `missing` overrides the "No such index" error."""

    def handle(connection: Session, args: list[bytes]) -> Value | LongReply:
        def reply_for(definition: Definition) -> bytes | LongReply:
            _authorize(connection, args, definition, READ)
            return method(connection.front.search)(definition, args, connection.proto)

        if connection.may_wait:
            current_task().client = connection
        if (reply := connection.front.index_catalog.using(args[1], reply_for)) is None:
            raise CommandError(missing or b"No such index " + args[1][:NAME_BYTES_MAX])
        return _value_of(reply)

    return _guarded(handle)


def _change(method: Callable[[Search], Callable[[list[bytes], Authorize], None]]) -> Handler:
    """Return the handler of a command that changes index definitions."""

    def handle(connection: Session, args: list[bytes]) -> Value:
        if connection.port.role != "master":
            raise CommandError(READ_ONLY)
        if command_of(args).denied_on_oom and connection.front.node.is_over_memory:
            raise CommandError(OVER_MEMORY)
        method(connection.front.search)(args, partial(_authorize, connection, args))
        return OK

    return _guarded(handle)


def _config_get(connection: Session, args: list[bytes]) -> Value:
    parameters, wanted = config.parameters(connection), args[2][:NAME_BYTES_MAX].upper()
    values = _FIXED | {name: parameters[parameter] for name, parameter in _SETTINGS.items()}
    found = {name: value for name, value in sorted(values.items()) if wanted in {name, b"*"}}
    return found if connection.proto == 3 else list(found.items())


def _config_set(connection: Session, args: list[bytes]) -> Value | Reply:
    arguments = Arguments(args[2:])
    if (name := arguments.keyword()) in _SETTINGS:
        return config.SUBCOMMANDS[b"set"](connection, [b"CONFIG", b"SET", _SETTINGS[name].encode(), args[3]])
    if name in _FIXED:
        arguments.choice([_FIXED[name]])
    else:
        raise unsupported(b"The option " + name)
    return OK


def _cursor(connection: Session, args: list[bytes], *, deletes: bool = False) -> Value | LongReply:
    front, arguments = connection.front, Arguments(args[3:], b"the cursor")
    cursor_id, options = arguments.integer(), {}
    while option := arguments.accept(b"COUNT", b"MAXIDLE"):  # redis-py can send MAXIDLE, which has no effect.
        options[option] = arguments.integer()
    if arguments and arguments.keyword():
        raise arguments.unknown()
    if (definition := find(front.index_catalog.current(), args[2])) is None:
        raise CommandError(b"No such index " + args[2][:NAME_BYTES_MAX])
    _authorize(connection, args, definition, READ)
    count = None if deletes else options.get(b"COUNT", 0)
    page = front.search.cursor_page(partial(_read_cursor, connection, definition.id, cursor_id, count))
    if not page:
        raise CommandError("Cursor does not exist" if deletes else f"Cursor not found, id: {cursor_id}")
    return OK if deletes else _value_of(front.search.cursor_reply(page, connection.proto))


def _read_cursor(connection: Session, index_id: int, cursor_id: int, count: int | None) -> bytes:
    """Read a page from the node that owns a search cursor, or delete the cursor if `count` is None.

    A lost page deletes the cursor, because the next read would skip rows.
    """
    peer_clients = connection.front.peer_clients
    if not (peers := peer_clients.nodes_of([cursor_id])):
        return connection.front.search.cursors.read(index_id, cursor_id, count)
    answered: Event[object] = Event()
    connection.block(BlockedOn.PEERS)
    peer_clients.ask(peers, ReadCursor(index_id, cursor_id, count), answered.set)
    match answered.result():
        case [bytes(page)]:
            return page
    peer_clients.ask(peers, ReadCursor(index_id, cursor_id, None), lambda _results: None)
    raise CommandError("ERR The cursor is lost because its node did not answer; repeat the aggregation")


HANDLERS: Final[dict[bytes, Handler]] = {
    b"ft._list": _guarded(
        lambda connection, _args: Members(sorted(connection.front.index_catalog.current()))
    ),
    b"ft.aggregate": _query(lambda search: search.aggregate),
    b"ft.aliasadd": _change(lambda search: partial(search.change_alias, may_exist=False)),
    b"ft.aliasdel": _change(lambda search: partial(search.change_alias, may_exist=True)),
    b"ft.aliasupdate": _change(lambda search: partial(search.change_alias, may_exist=True)),
    b"ft.alter": _change(lambda search: search.alter),
    b"ft.create": _change(lambda search: search.create),
    b"ft.drop": _change(lambda search: partial(search.drop, deletes=True)),
    b"ft.dropindex": _change(lambda search: partial(search.drop, deletes=False)),
    b"ft.hybrid": _query(lambda search: search.hybrid),
    b"ft.info": _query(lambda search: search.info, UNKNOWN_INDEX),
    b"ft.profile": _query(lambda search: search.profile),
    b"ft.search": _query(lambda search: search.search),
    b"ft.tagvals": _query(lambda search: search.tag_values, b"Unknown Index name"),
}
SUBCOMMANDS: Final[dict[bytes, dict[bytes, Handler]]] = {
    b"ft.config": {b"get": _config_get, b"set": _config_set},
    b"ft.cursor": {b"del": _guarded(partial(_cursor, deletes=True)), b"read": _guarded(_cursor)},
}
