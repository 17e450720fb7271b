"""The client with which the admin commands send one command."""

import socket

import trio

from redraft.base.address import Address
from redraft.cli.client.credentials import Credentials
from redraft.cli.client.node_client import AccessDeniedError, send_command
from redraft.commands.errors import NOT_CURRENT


def test_command_that_is_cancelled_during_its_login_is_not_sent():
    async def cancel_during_login(listener):
        address, login = Address(*listener.getsockname()), Credentials("user", "password")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lambda: send_command(address, 60, "REDRAFT", "REMOVE-NODE", "2", login=login))
            accepted, _ = await trio.to_thread.run_sync(listener.accept)
            assert b"AUTH" in await trio.to_thread.run_sync(accepted.recv, 1000)
            nursery.cancel_scope.cancel()
        return accepted

    with socket.create_server(("127.0.0.1", 0)) as listener, trio.run(cancel_during_login, listener) as node:
        node.sendall(b"+OK\r\n")
        assert node.recv(1000) == b""


def test_a_node_without_a_quorum_asks_for_no_password() -> None:
    """No password would help, and the user may have given the right one."""
    message = str(AccessDeniedError(Address("127.0.0.1", 6379), Exception(NOT_CURRENT)))
    assert "--node-dir" in message
    assert "--askpass" not in message
