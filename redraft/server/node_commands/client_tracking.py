"""CLIENT TRACKING, CACHING, GETREDIR and TRACKINGINFO."""

from __future__ import annotations

from functools import partial
from itertools import pairwise
from typing import Final, NamedTuple

from redraft.base.limits import TRACKED_PREFIXES_BYTES_MAX
from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.errors import SYNTAX
from redraft.node.transport.client_messages import Invalidate
from redraft.server.clients.waiting import BlockedOn
from redraft.server.protocol.resp_encoder import OK, Members, Value
from redraft.server.sessions.handler import Handler, Reply, in_task, reply_when, wait_for
from redraft.server.sessions.session import Session
from redraft.server.sessions.tracking import Tracking

START_MS_MAX: Final = 1000.0
"""How long CLIENT TRACKING ON waits for all leaders.  A later answer causes a full invalidation."""
_NO_TARGET: Final = "ERR The client ID you want redirect to does not exist"
_MODES: Final = (b"bcast", b"optin", b"optout", b"noloop")


class _Options(NamedTuple):
    modes: set[bytes]
    redirect: int
    prefixes: list[bytes]


def _parse(connection: Session, words: list[bytes]) -> _Options:
    modes, redirect, prefixes, rest = set(), 0, [], iter(words)
    for word in rest:
        option = word.lower()
        if option in _MODES:
            modes.add(option)
        elif option not in {b"prefix", b"redirect"} or (argument := next(rest, None)) is None:
            raise CommandError(SYNTAX)
        elif option == b"prefix":
            prefixes.append(argument)
        elif redirect:
            raise CommandError("ERR A client can only redirect to a single other client")
        else:
            front, redirect = connection.front, arguments.integer(argument)
            if redirect not in front.connections and not front.peer_clients.peers(connection, [redirect]):
                raise CommandError(_NO_TARGET)
    return _Options(modes, redirect, prefixes)


def _check(options: _Options, current: Tracking | None) -> None:
    modes, before = options.modes, current.modes if current is not None else options.modes
    off_first = "before disabling tracking for this client, and then re-enabling it with a different mode."
    if options.prefixes and b"bcast" not in modes:
        raise CommandError("ERR PREFIX option requires BCAST mode to be enabled")
    if b"bcast" in modes ^ before:
        raise CommandError(f"ERR You can't switch BCAST mode on/off {off_first}")
    if b"bcast" in modes and modes & {b"optin", b"optout"}:
        raise CommandError("ERR OPTIN and OPTOUT are not compatible with BCAST")
    if modes >= {b"optin", b"optout"}:
        raise CommandError("ERR You can't specify both OPTIN mode and OPTOUT mode")
    if modes | before >= {b"optin", b"optout"}:
        raise CommandError(f"ERR You can't switch OPTIN/OPTOUT mode {off_first}")
    _check_prefixes(options.prefixes, current.client.prefixes if current is not None else ())


def _check_prefixes(new: list[bytes], known: tuple[bytes, ...]) -> None:
    if sum(len(prefix) + 32 for prefix in (*new, *known)) > TRACKED_PREFIXES_BYTES_MAX:
        raise CommandError(f"ERR The prefixes of a client may have {TRACKED_PREFIXES_BYTES_MAX} bytes")
    everything = [*new, *known]
    for low, high in pairwise(sorted(range(len(everything)), key=everything.__getitem__)):
        if everything[high].startswith(everything[low]) and min(low, high) < len(new):
            kind = b"another provided" if max(low, high) < len(new) else b"an existing"
            raise CommandError(
                b"ERR Prefix '%b' overlaps with %b prefix '%b'. Prefixes for a single client must not "
                b"overlap." % (everything[min(low, high)], kind, everything[max(low, high)])
            )


@in_task
def _tracking(connection: Session, args: list[bytes]) -> Value | Reply:
    """CLIENT TRACKING ON|OFF [REDIRECT id] [PREFIX prefix ...] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]."""
    front, options = connection.front, _parse(connection, args[3:])
    if args[2].lower() == b"off":
        connection.stop_tracking()
        return OK
    if args[2].lower() != b"on":
        raise CommandError(SYNTAX)
    _check(options, connection.tracking)

    peers = front.peer_clients.peers(connection, [options.redirect]) if options.redirect else []

    def turn_on() -> Value:
        if connection.closed:
            return OK
        tracking = connection.tracking = connection.tracking or Tracking(
            connection, connection.front.tracking, connection.front.peer_clients
        )
        client, connection.author = tracking.client, connection.number
        tracking.modes, tracking.redirect, client.noloop = (
            options.modes,
            options.redirect,
            b"noloop" in options.modes,
        )
        tracking.is_broken = tracking.caching_override = False
        tracking.is_remote = bool(peers)
        if b"bcast" in options.modes:
            client.prefixes = tuple(sorted({*client.prefixes, *(options.prefixes or [b""])}))
            front.tracking.broadcasts[client.number] = client
        # In a transaction, the other commands have already run untracked, so invalidate everything.
        if not connection.may_wait:
            client.unsent.append(None)
        front.key_events.keep_listening()
        return OK

    front.key_events.keep_listening()
    find_target = partial(front.peer_clients.ask, peers, Invalidate(options.redirect, []))
    if peers and wait_for(connection, BlockedOn.PEERS, find_target) != [1]:
        raise CommandError(_NO_TARGET)
    return reply_when(
        connection, BlockedOn.PEERS, lambda: front.node.change_feed.is_complete, turn_on, START_MS_MAX
    )


def _caching(connection: Session, args: list[bytes]) -> Value:
    tracking, mode = connection.tracking, {b"yes": b"optin", b"no": b"optout"}.get(args[2].lower())
    if tracking is None:
        raise CommandError(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT "
            "mode enabled"
        )
    if mode is None:
        raise CommandError(SYNTAX)
    if mode not in tracking.modes:
        raise CommandError(
            b"ERR CLIENT CACHING %b is only valid when tracking is enabled in %b mode."
            % (args[2].upper(), mode.upper())
        )
    tracking.caching_override = connection.may_wait
    return OK


def redirect_of(connection: Session, _args: list[bytes]) -> int:
    """CLIENT GETREDIR: return the id that invalidations go to, 0 for none, or -1 without tracking."""
    return connection.tracking.redirect if connection.tracking is not None else -1


def _info(connection: Session, _args: list[bytes]) -> Value:
    tracking = connection.tracking
    if tracking is None:
        return {"flags": Members([b"off"]), "redirect": -1, "prefixes": []}
    flags = Members([b"on", *(mode for mode in _MODES if mode in tracking.modes)])
    if tracking.caching_override:
        flags.insert(2, b"caching-yes" if b"optin" in tracking.modes else b"caching-no")
    if tracking.is_broken:
        flags.append(b"broken_redirect")
    return {"flags": flags, "redirect": tracking.redirect, "prefixes": tracking.client.prefixes}


SUBCOMMANDS: dict[bytes, Handler] = {
    b"caching": _caching,
    b"getredir": redirect_of,
    b"tracking": _tracking,
    b"trackinginfo": _info,
}
