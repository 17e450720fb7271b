"""The process that makes a node's reply to SYNC (`redraft.server.rdb_sync`).

Its arguments are the node's directory and address, and "functions", "memory" or "disk".  Standard input is a
connection to the node, so it needs no port or certificate; standard output takes the reply.
"""

from __future__ import annotations

import os
import shutil
import signal
import socket
import sys
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from redraft.backup.export import export
from redraft.base.address import Address, parse_address
from redraft.base.errors import RedraftError
from redraft.cli.credentials import local_credentials
from redraft.commands.errors import error
from redraft.node.data_directory import EXPORT
from redraft.scripting.programs import dumped_libraries
from redraft.transfer.client import Client, Endpoint, TransferError, UnavailableError
from redraft.transfer.rdb_file import write_rdb
from redraft.transfer.reporter import SILENT

TIMEOUT_SECONDS: Final = 20.0
_OTHER_NODES: Final = "SYNC can't log in at other nodes: use `redraft export`."


class _ParentClient(Client):
    """There is only the one connection, so a reply that did not come in time can't be left behind."""

    def open_socket(self) -> socket.socket:
        return socket.socket(fileno=os.dup(sys.stdin.fileno()))

    def receive_bytes(self, wait_s: float | None = None) -> bytes:
        try:
            return super().receive_bytes(wait_s)
        except UnavailableError as failure:
            raise TransferError(str(failure)) from None


def _write(path: Path, node_directory: Path, address: Address, mode: str) -> None:
    local = local_credentials(node_directory)

    def connect(endpoint: Endpoint) -> Client:
        if endpoint.address == address:
            return _ParentClient(replace(endpoint, login=(local.user, local.password)))
        return Client(endpoint)

    endpoint = Endpoint(address, timeout_s=TIMEOUT_SECONDS, login_hint=_OTHER_NODES)
    if mode == "functions":
        with connect(endpoint) as client, path.open("wb") as file:
            write_rdb(file, (), dumped_libraries(client.call("FUNCTION", "DUMP")))
    else:
        export(endpoint, path, SILENT, path.parent if mode == "disk" else None, connect)


def main(node_directory: str, address: str, mode: str) -> None:
    """Write the file's size and the file, or an error."""
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: sys.exit(1))
    path = Path(node_directory, EXPORT, "dump.rdb")
    shutil.rmtree(path.parent, ignore_errors=True)  # of a process that was killed
    with suppress(ConnectionError), open(sys.stdout.fileno(), "wb", closefd=False) as output:
        try:
            path.parent.mkdir(0o700)
            _write(path, Path(node_directory), parse_address(address), mode)
            file = path.open("rb")
        except (RedraftError, OSError) as failure:
            output.write(error(f"ERR The export has failed: {failure}"))
            return
        finally:
            shutil.rmtree(path.parent, ignore_errors=True)
        with file:
            output.write(b"$%d\r\n" % os.fstat(file.fileno()).st_size)
            shutil.copyfileobj(file, output)


if __name__ == "__main__":
    main(*sys.argv[1:])
