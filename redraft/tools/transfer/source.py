"""The running Redis or Valkey that an import reads, as its ordinary client."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Final, NamedTuple

from redraft.commands.table.all_commands import ROWS
from redraft.tools.client import Client, RefusedError, TransferError
from redraft.tools.transfer.target import START_AGAIN

_WRITES: Final = {
    row.name.decode(): any("write" in each.flags for each in (row, *row.subcommands)) for row in ROWS.values()
}
"""By the names in INFO commandstats, whether a command writes; before Redis 7.0 they lack the subcommand."""


class DatabaseSize(NamedTuple):
    """How many keys a database has, and how many of them expire."""

    keys: int
    expiring: int


class Source:
    """The server; a cut-over pauses its writes for `pause_s`, or with 0 relies on the operator."""

    def __init__(self, client: Client, pause_s: int) -> None:
        self.client = client
        self.name = client.endpoint.address.client
        self.pause_s = pause_s
        info = self._info("server", "cluster")
        self.major_version = int(info.get("redis_version", "0").split(".")[0])
        if "redraft_version" in info:
            raise TransferError(
                f"The {client.endpoint} is a redraft node: use `redraft backup` and `restore`."
            )
        if info.get("cluster_enabled") == "1":
            raise TransferError(
                f"The {client.endpoint} has only a part of a Redis Cluster's keys. Stop the writes, and "
                "import the RDB file of each master with --replace."
            )
        if "sentinel" in {info.get("redis_mode"), info.get("server_mode")}:
            raise TransferError(f"The {client.endpoint} is a Sentinel: specify the master instead.")

    def _info(self, *sections: str) -> dict[str, str]:
        return self.client.retry(partial(self.client.info, *sections))

    def sizes(self) -> dict[int, DatabaseSize]:
        """Return the databases that have keys."""
        sizes = {}
        for name, text in self._info("keyspace").items():
            if name[2:].isdecimal():
                fields = dict(each.split("=") for each in text.split(","))
                sizes[int(name[2:])] = DatabaseSize(int(fields["keys"]), int(fields["expires"]))
        return sizes

    def offset(self, history: str, received: int = 0) -> int:
        """Return the end of its replication stream, which must go on from an offset of the one with this ID.

        After a failover, or a restart from a file, the two have only their beginning in common.
        """
        info = self._info("replication")
        goes_on = history == info["master_replid2"] and received < int(info["second_repl_offset"])
        if history != info["master_replid"] and not goes_on:
            raise TransferError(
                f"The {self.client.endpoint} has restarted or been replaced: its writes are no longer those "
                f"that the import follows. {START_AGAIN}"
            )
        return int(info["master_repl_offset"])

    def write_calls(self) -> dict[str, str | None]:
        """Return something that changes with each write command or restart, and not when keys expire."""
        info = self._info("server", "persistence", "commandstats")
        calls = {
            name.removeprefix("cmdstat_"): text.split(",")[0]
            for name, text in info.items()
            if name.startswith("cmdstat_")
        }
        if not calls:  # this counter also changes with a save
            return {name: info.get(name) for name in ("run_id", "rdb_changes_since_last_save")}
        return {"": info.get("run_id"), **{name: calls[name] for name in calls if self._may_write(name)}}

    def _may_write(self, name: str) -> bool:
        """The source is asked about commands that redraft lacks; without an answer they count as writes."""
        if name in _WRITES:
            return _WRITES[name]
        try:
            [[row]] = self.client.call_in(0, [("COMMAND", "INFO", name)])
        except RefusedError:
            return True
        return row is None or b"write" in row[2]

    def libraries(self) -> list[bytes]:
        """Return the code of its function libraries."""
        try:
            [listed] = self.client.call_in(0, [("FUNCTION", "LIST", "WITHCODE")])
        except RefusedError as error:
            if error.reply.startswith("ERR unknown command"):  # before Redis 7.0
                return []
            raise
        return [fields_of(each)[b"library_code"] for each in listed]

    def check_pause(self) -> None:
        """Raise if `pause` would."""
        self._pause(0)

    def pause(self) -> None:
        """Make its writers wait from now on; raises if it is a replica that may be outdated."""
        self._pause(self.pause_s)

    def _pause(self, seconds: int) -> None:
        info = self._info("replication")
        if info.get("master_link_status") == "down":
            raise TransferError(
                f"The {self.client.endpoint} is a replica without a link to its master, so it may lack "
                "writes. Wait for the link, or accept the loss with REPLICAOF NO ONE, and try again."
            )
        if not self.pause_s:
            return
        advice = "Stop all writers yourself, and add --pause 0."
        if info["role"] != "master":
            raise TransferError(
                f"The {self.client.endpoint} is a replica, which can't pause writes. {advice}"
            )
        try:
            self.client.call_in(0, [("CLIENT", "PAUSE", 1000 * seconds, "WRITE")])
        except RefusedError as error:
            raise TransferError(f"The source rejected CLIENT PAUSE ({error.reply}). {advice}") from None

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Pause its writes; they go on if the block fails, and stay paused otherwise."""
        self.pause()
        try:
            yield
        except BaseException:
            if self.pause_s:
                self.client.close()  # replies may be outstanding
                with suppress(TransferError):
                    self.client.call("CLIENT", "UNPAUSE")
            raise


def fields_of(reply: list[Any]) -> dict[bytes, Any]:
    """Return a reply of alternating names and values by name."""
    return dict(zip(reply[::2], reply[1::2], strict=True))
