"""`redraft ping`: checks whether a node or machine is ready or safe to stop, for probes and scripts."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import click
import msgspec
import trio

from redraft.base.address import Address
from redraft.base.checks import Check, Verdict
from redraft.base.errors import RedraftError
from redraft.cli.client.node_client import (
    POLL_S,
    AccessDeniedError,
    NoAnswerError,
    UnsupportedError,
    send_command,
)
from redraft.cli.client.options import at_option, timeout_option
from redraft.cli.client.own_node import own_node
from redraft.cli.client.status_report import fetch_report
from redraft.commands.errors import NOT_CURRENT


class Answer(Verdict, frozen=True):
    """The reply to REDRAFT STATUS CHECK and REDRAFT STOPPING."""

    node: int = 0
    processes: int = 1


class PermanentCheckError(RedraftError):
    """A health check failed permanently, so waiting would not help."""

    exit_code = 3


@click.command()
@at_option
@click.option(
    "--check",
    type=click.Choice([each.value for each in Check]),
    default=Check.CLUSTER.value,
    show_default=True,
    help="cluster: the node reaches a leader of every group. node: it has caught up and can serve clients, "
    "even if some groups are down. safe-to-stop: its groups would keep a majority without it.",
)
@click.option(
    "--wait",
    "wait_s",
    type=click.FloatRange(min=0),
    default=0,
    metavar="SECONDS",
    help="Retry until the check passes, for at most this long.",
)
@click.option(
    "--reserve",
    is_flag=True,
    help="With safe-to-stop: if the check passes, other nodes don't count on this one for a minute. Nodes "
    "that are restarted in parallel then take turns.",
)
@timeout_option(3.0)
def ping(*, address: Address, check: str, wait_s: float, reserve: bool, timeout_s: float) -> None:
    """Check whether a node is ready to serve, or safe to stop.

    Exits with 0 if the check passes. Otherwise it prints the reason and exits with 1, or immediately with 3
    if the node can never be safe to stop, as in a one-node cluster. A machine passes when all its
    processes do.
    """
    if reserve and check != Check.SAFE_TO_STOP:
        raise click.UsageError("--reserve needs --check safe-to-stop.")
    click.echo(trio.run(partial(_wait_for, address, Check(check), wait_s, timeout_s, reserve=reserve)))


async def _wait_for(address: Address, check: Check, wait_s: float, timeout_s: float, *, reserve: bool) -> str:
    deadline = trio.current_time() + wait_s
    while True:
        try:
            answer = await ask_check(address, check, timeout_s)
            if reserve and not answer.reason:  # The attempts of a node that can't stop would hinder others.
                answer = await _reserve_stop(address, timeout_s)
            return _conclusion(answer, address, check)
        except NoAnswerError as error:
            is_refused = isinstance(error, AccessDeniedError) and NOT_CURRENT.rstrip(".") not in str(error)
            if is_refused or isinstance(error, UnsupportedError) or not trio.current_time() < deadline:
                raise
        await trio.sleep(POLL_S)


async def ask_check(address: Address, check: Check, timeout_s: float) -> Answer:
    """Run a health check on the node or machine at an address.  Raises NoAnswerError."""
    via = _only_socket()
    if check is Check.CLUSTER and via is None:  # Unlike /readyz, this passes at a sick or retired node.
        report = await fetch_report(address, timeout_s)
        if not (report.nodes and report.nodes[0].machine):
            is_loading = any(row.loading for row in report.nodes)
            reason = "a leader is applying its log" if is_loading else "it knows no leader for some groups"
            return Answer("" if report.ready else reason, node=report.node)
    reply = await send_command(address, timeout_s, "REDRAFT", "STATUS", "CHECK", check, via=via)
    return _decode(reply, address)


async def _reserve_stop(address: Address, timeout_s: float) -> Answer:
    reply = await send_command(address, timeout_s, "REDRAFT", "STOPPING", "RESERVE", via=_only_socket())
    return _decode(reply, address)


def _only_socket() -> Path | None:
    """Return the Unix socket of the local node, if it has no client port."""
    own = own_node()
    return own.unixsocket if own is not None and not (own.plain_ports or own.tls_port) else None


def _decode(reply: object, address: Address) -> Answer:
    try:
        return msgspec.json.decode(reply if isinstance(reply, bytes) else b"", type=Answer)
    except msgspec.MsgspecError:
        raise UnsupportedError(f"The server at {address.client} is not a redraft node.") from None


def _conclusion(answer: Answer, address: Address, check: Check) -> str:
    """Return the message for a health check that passed, or raise an error if the check failed."""
    subject = f"{'machine' if answer.processes > 1 else 'node'} at {address.client}"
    if answer.is_final:
        raise PermanentCheckError(f"The {subject} is never {check.goal}: {answer.reason}.")
    if answer.reason:
        raise NoAnswerError(f"The {subject} is running but not {check.goal}: {answer.reason}.")
    if answer.processes > 1:
        return f"the {subject} is {check.goal}, with {answer.processes} processes"
    return f"node {answer.node} at {address.client} is {check.goal}"
