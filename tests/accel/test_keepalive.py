"""The keepalive thread: a busy thread is reported as alive, a hanging one is not."""

from __future__ import annotations

import socket
import time
from collections.abc import Iterator

import pytest

from redraft.accel import keepalive
from redraft.accel.keepalive import MESSAGE, KeepaliveThread
from redraft.base.apply_format import NODES_MAX
from tests.rules import checks, raft_rules
from tests.support.polling import is_readable

DEADLINE_S = 30.0


@pytest.fixture
def thread() -> Iterator[KeepaliveThread]:
    """A thread that watches the test's own."""
    made = KeepaliveThread()
    yield made
    made.stop()


@pytest.fixture
def pair() -> Iterator[tuple[socket.socket, socket.socket]]:
    """The two ends of a connection."""
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.setblocking(False)
        yield ours, theirs


def test_busy_thread_is_reported(thread: KeepaliveThread, pair: tuple[socket.socket, socket.socket]) -> None:
    """Peers get what the thread was told last, for as long as the watched one computes."""
    ours, theirs = pair
    thread.add(ours)
    thread.check_in(4711)
    began = time.monotonic()
    while not is_readable(theirs):  # uses the processor
        assert time.monotonic() - began < DEADLINE_S
    assert time.monotonic() - began >= keepalive.BUSY_AFTER_S
    assert theirs.recv(MESSAGE.size) == MESSAGE.pack(4711)


def test_there_is_room_for_all_peers_of_the_largest_cluster(
    thread: KeepaliveThread, pair: tuple[socket.socket, socket.socket]
) -> None:
    """Followers without a connection would take a busy leader for dead."""
    ours, _theirs = pair

    class Alias(socket.socket):
        """Another connection to the thread, but no other open file."""

        def __init__(self) -> None:
            pass

        def fileno(self) -> int:
            return ours.fileno()

    for _ in range(NODES_MAX):
        thread.add(Alias())
    with pytest.raises(OSError):
        thread.add(ours)


@checks(raft_rules.BUSY_LEADER_KEEPS_GROUPS)
def test_thread_in_a_system_call_is_not_reported(
    thread: KeepaliveThread, pair: tuple[socket.socket, socket.socket]
) -> None:
    """It hangs, for all that anybody knows, and others should lead its groups."""
    ours, theirs = pair
    thread.add(ours)
    thread.check_in(1)
    theirs.settimeout(5 * keepalive.INTERVAL_S)
    with pytest.raises(TimeoutError):
        theirs.recv(1)


@checks(raft_rules.LUA_KEEPALIVES_LIMITED)
@pytest.mark.slow
def test_thread_inside_lua_is_reported_only_briefly(
    thread: KeepaliveThread, pair: tuple[socket.socket, socket.socket]
) -> None:
    """The messages end after a second, and begin again when it computes something else."""
    ours, theirs = pair
    thread.in_script[0] = 1
    try:
        thread.check_in(1)
        began = time.monotonic()
        while time.monotonic() - began < keepalive.SCRIPT_BUSY_MAX_S:
            pass
        thread.add(ours)
        while time.monotonic() - began < keepalive.SCRIPT_BUSY_MAX_S + 4 * keepalive.INTERVAL_S:
            assert not is_readable(theirs)
    finally:
        thread.in_script[0] = 0
    while not is_readable(theirs):
        assert time.monotonic() - began < DEADLINE_S


def test_removed_connection_gets_nothing(
    thread: KeepaliveThread, pair: tuple[socket.socket, socket.socket]
) -> None:
    """It may be closed, and its number may be another file's."""
    ours, theirs = pair
    other, witness = socket.socketpair()
    with other, witness:
        other.setblocking(False)
        thread.add(ours)
        thread.add(other)
        thread.remove(ours)
        began = time.monotonic()
        while not is_readable(witness):
            assert time.monotonic() - began < DEADLINE_S
        assert not is_readable(theirs)


def test_messages_are_signed_and_numbered(
    thread: KeepaliveThread, pair: tuple[socket.socket, socket.socket]
) -> None:
    """The MAC is hashlib's BLAKE2s."""
    ours, theirs = pair
    key, message = bytes(range(200, 232)), 0xFEDCBA9876543210
    thread.check_in(message)
    thread.add(ours, key)
    began = time.monotonic()
    for sequence in range(2):
        while not is_readable(theirs):
            assert time.monotonic() - began < DEADLINE_S
        assert theirs.recv(24) == keepalive.encode_message(message, key, sequence)
