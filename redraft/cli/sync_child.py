"""The child process that produces a node's reply to SYNC or PSYNC (`redraft.server.clients.rdb_sync`).

The arguments are the node's directory and address, a mode, and a number unique to this child.  If the
recipient is a server, its dialect and module types follow (`redraft.tools.backup.recipient`).  The modes
"functions", "memory" and "disk" send only an RDB file, while "sync" and "psync" also feed a replica.

Standard input is a connection to the node, so the child needs no port or certificate.  The reply goes to
standard output, and the node logs standard error.
"""

from __future__ import annotations

import os
import secrets
import shutil
import signal
import socket
import sys
import traceback
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import BinaryIO, Final

from redraft.base.address import Address, parse_address
from redraft.base.errors import RedraftError
from redraft.base.resp import error
from redraft.cli.client.credentials import local_credentials
from redraft.commands.generic.dialects import Dialect
from redraft.node.startup.directory_layout import EXPORT
from redraft.tools.backup.export import export
from redraft.tools.backup.recipient import Recipient
from redraft.tools.backup.replication_stream import ReplicationStream, open_stream, repeating
from redraft.tools.client import Client, Endpoint, TransferError, UnavailableError
from redraft.tools.transfer.rdb_file import write_rdb
from redraft.tools.transfer.reporter import SILENT
from redraft.transactions.scripting.programs import dumped_libraries

TIMEOUT_SECONDS: Final = 20.0
KEEPALIVE_SECONDS: Final = 1.0
_ENDING_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)
_OTHER_NODES: Final = "SYNC can't log in at other nodes: use `redraft export`."


class _ParentClient(Client):
    """A client on the connection inherited from the parent node.

    Timeouts are fatal, because the client can't reconnect to discard a late reply.
    """

    def open_socket(self) -> socket.socket:
        return socket.socket(fileno=os.dup(sys.stdin.fileno()))

    def receive_bytes(self, wait_s: float | None = None) -> bytes:
        try:
            return super().receive_bytes(wait_s)
        except UnavailableError as failure:
            raise TransferError(str(failure)) from None


def _keep_alive(output: BinaryIO) -> None:
    """Send a newline as a keepalive, as Redis does while a replica waits for its RDB file."""
    with suppress(OSError):
        output.write(b"\n")
        output.flush()


@contextmanager
def _prepared(
    path: Path, node_directory: Path, address: Address, mode: str, recipient: Recipient
) -> Iterator[ReplicationStream | None]:
    """Write the RDB file, and yield the replication stream that follows it, or None if there is none."""
    local = local_credentials(node_directory)

    def connect(endpoint: Endpoint) -> Client:
        if endpoint.address == address:
            return _ParentClient(replace(endpoint, login=(local.user, local.password)))
        return Client(endpoint)

    endpoint = Endpoint(address, timeout_s=TIMEOUT_SECONDS, login_hint=_OTHER_NODES)
    if mode in {"sync", "psync"}:
        with open_stream(endpoint, path, connect, recipient) as stream:
            yield stream
        return
    if mode == "functions":
        with connect(endpoint) as client, path.open("wb") as file:
            write_rdb(file, (), dumped_libraries(client.call("FUNCTION", "DUMP")))
    else:
        work_directory = path.parent if mode == "disk" else None
        # Prefer the parent node, because the child has no login for other nodes.
        export(endpoint, path, SILENT, work_directory, connect, spreads=False)
    yield None


def _serve(
    output: BinaryIO, path: Path, node_directory: Path, address: Address, mode: str, recipient: Recipient
) -> None:
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, path.parent, ignore_errors=True)
        try:
            path.parent.parent.mkdir(0o700, exist_ok=True)
            path.parent.mkdir(0o700)
            with repeating(lambda: _keep_alive(output), KEEPALIVE_SECONDS):
                stream = stack.enter_context(_prepared(path, node_directory, address, mode, recipient))
            file = path.open("rb")
        except (RedraftError, OSError) as failure:
            stack.close()
            print(f"The export has failed: {failure}", file=sys.stderr, flush=True)
            output.write(
                error(f"{'NOMASTERLINK' if mode == 'psync' else 'ERR'} The export has failed: {failure}")
            )
            return
        with file:
            path.unlink()
            if stream is None:
                stack.close()
            if mode == "psync":
                output.write(b"+FULLRESYNC %b 0\r\n" % secrets.token_hex(20).encode())
            output.write(b"$%d\r\n" % os.fstat(file.fileno()).st_size)
            shutil.copyfileobj(file, output)
        if stream is not None:
            stream.send(output.write, output.flush)


def main(node_directory: str, address: str, mode: str, number: str, *server: str) -> None:
    """Write the RDB file and any replication stream to standard output, or else an error reply."""
    for each in _ENDING_SIGNALS:
        signal.signal(each, lambda *_: sys.exit(1))
    # Print a traceback in one write.  The node reads standard error only at exit, and a series of small
    # writes would block.
    sys.excepthook = lambda *failure: sys.stderr.write("".join(traceback.format_exception(*failure)))
    recipient = Recipient(Dialect(server[0]), server[1:]) if server else Recipient()
    path = Path(node_directory, EXPORT, number, "dump.rdb")
    shutil.rmtree(path.parent, ignore_errors=True)  # A killed process may have left files behind.
    try:
        with suppress(ConnectionError), open(sys.stdout.fileno(), "wb", closefd=False) as output:
            _serve(output, path, Path(node_directory), parse_address(address), mode, recipient)
    except (RedraftError, OSError) as failure:
        sys.exit(str(failure))
    finally:
        signal.pthread_sigmask(signal.SIG_BLOCK, _ENDING_SIGNALS)
        shutil.rmtree(path.parent, ignore_errors=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
