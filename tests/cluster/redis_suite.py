"""`python -m tests.cluster.redis_suite SOURCE [UNIT ...]`: Redis's or Valkey's own tests, on redraft.

SOURCE is a checkout of Redis 7.0 or of Valkey 9.1; it needs `tclsh`.  Each unit runs on a new server of that
kind, and on a new cluster of three nodes and three groups, or `--nodes` and `--groups`.  A test counts if
that server passes it; one that is skipped here, or not reached, has failed.

docs/internals/testing.md has the results.  The failing tests of Redis 7.0 depend on the following:

- Redis's replication: `REPLICAOF`, `min-replicas-to-write`, or a script's own commands in the replication
  stream.
- Redis's memory layout: the address of a value, jemalloc, `lazyfreed_objects`, `used_memory_lua`, a partly
  trimmed stream node, or compact hashes with values over 255 bytes.
- A single server's timing: `DEBUG PAUSE-CRON`, expiry that pauses or blocks, or eviction before the reply.
- A single thread: a chain of woken clients (this test passes in some runs).
- Behavior specific to 7.0: the errors and consumers of a blocked `XREADGROUP`, or tracking of a script's
  declared keys.
- Administration: `CONFIG SET port`, `DEBUG RELOAD NOFLUSH`, `DEBUG OBJECT` on an expired key, or Redis's
  error statistics.

The results for Redis 8.8 use its tests as of June 2026, with `external:skip` removed from the outer blocks of
`type/hash-field-expire`.  The failing tests, counted in parentheses, need the following:

- Streams (3): `total_blocking_keys_on_nokey` or `rdb_changes_since_last_save` in `INFO`, which were always 0
  in that run.
- Streams (1): Redis's wording of a `CONFIG SET` error.
- Streams (1): data from a slow test that was skipped (`XRANGE fuzzing`).
- Hash fields (11): expired fields that are still counted, or that keep a hash in its large encoding.
- Hash fields (10): Redis's exact commands in the replication stream.
- Hash fields (7): an immediate update of `subexpiry` in `INFO`, or active expiry that a failed test had
  turned off.
- Hash fields (6): `DEBUG LISTPACK`, `DEBUG SET-ALLOW-ACCESS-EXPIRED` or `expired_subkeys_active`.
- Hash fields (5): several commands to finish within 20 ms.
- Hash fields (3): an error for Valkey's `HSETEX ... NX`, or the `listpackex` encoding without expiry times.
"""

from __future__ import annotations

import os
import re
import subprocess
import tempfile
from collections import Counter
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import click

from tests.support import redis_server
from tests.support.cluster.harness import Cluster, redraft_command
from tests.support.cluster.ports import HOST, free_ports
from tests.support.commands.oracle import Oracle

UNITS = {
    "data types": "type/hash type/incr type/list type/list-2 type/list-3 type/set type/stream "
    "type/stream-cgroups type/string type/zset",
    "others": "tracking multi pubsub introspection introspection-2 info-command slowlog latency-monitor "
    "pause other lazyfree acl auth",
    "scripts": "scripting functions",
}
SKIPPED = (
    "/Tracking only occurs for scripts", "/eviction keys should be before", "/#11715",
    "/with REPLICAOF", "/state change", "/key already expired",
    "/Script delete the expired", "/expires are skipped", "/containing long chain",
)  # fmt: skip
"""These fail, and would take later tests with them."""
VALKEY_UNITS = {
    "data types": "type/hash type/incr type/list type/set type/stream type/stream-cgroups type/string "
    "type/zset bitops bitfield geo sort",
    "hash fields": "hashexpire",
    "keys": "expire keyspace dump",
    "others": "tracking multi pubsub introspection-2 info-command slowlog pause other",
    "further units": "scan hyperloglog type/list-3 protocol introspection commandlog latency-monitor "
    "lazyfree",
    "scripts": UNITS["scripts"],
}
SKIPPED_OF_VALKEY = (
    "/Nested MULTI", "/WATCH inside MULTI", "/MULTI is rejected when", "/MULTI with S",
    "/expired event \\(Expiration time is already", "/eviction is skipped during client pause",
    "/not enough good replicas", "/Consistent eval error reporting", "/Redaction does not leak",
)  # fmt: skip
LONG = (
    "/[Ff]uzz|FUZZ|[Ss]tress|#4906|during the flush async|with simd|10000|mass insertion|order consistency",
    "/SETNX against expired|Check consistency of different|payload random access|does not leak in the Lua",
    "/cardinality of union #|value encoding and backlink",
)
"""These tests send thousands of writes, one at a time."""
SETS_OF_REDIS_7_0 = ("--set-max-listpack-entries", "0")


def passed(source: Path, unit: str, host: str, port: int, log: Path, skipped: Sequence[str]) -> Counter[str]:
    """Run a unit; return the names of the tests that pass."""
    command = ["tclsh", "tests/test_helper.tcl", "--host", host, "--port", str(port), "--durable"]
    command += ["--baseport", str(free_ports(1)[0] + 32)]  # it listens 32 below that
    command += ["--tags", "-ipv6"]  # These tests change `bind`, and end their unit if that is refused.
    command += ["--skiptest", "/Partial command after blocking"]  # Valkey 9.1.0 never answers it.
    command += [
        "--single",
        f"unit/{unit}",
        "--timeout",
        "600",
        *(f for name in skipped for f in ("--skiptest", name)),
    ]
    environment = os.environ | {"TERM": "dumb"}
    if valkey := redis_server.find(redis_server.VALKEY_9):
        environment["VALKEY_BIN_DIR"] = str(Path(valkey.path).parent)
    with log.open("wb") as output:
        subprocess.run(command, cwd=source, stdout=output, stderr=output, env=environment, check=False)
    return Counter(re.findall(r"^\[ok\]: (.*) \(\d+ ms\)", log.read_text(errors="replace"), re.MULTILINE))


@click.command()
@click.argument("source", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.argument("units", nargs=-1)
@click.option("--nodes", default=3, show_default=True, help="Of the cluster.")
@click.option("--groups", default="3", show_default=True, help="Of the cluster.")
@click.option("--quick", is_flag=True, help="Leave out the longest tests, on both servers.")
def main(source: Path, units: tuple[str, ...], nodes: int, groups: str, quick: bool) -> None:
    """Print the tests that fail, and the share that passes."""
    directory = Path(tempfile.mkdtemp(prefix="redis-suite-"))
    print(f"The logs are in {directory}.")
    is_valkey = (source / "valkey.conf").exists()
    kind, usual = (redis_server.VALKEY_9, VALKEY_UNITS) if is_valkey else (None, UNITS)
    left_out = LONG if quick else ()
    skipped = (*left_out, *SKIPPED, *(SKIPPED_OF_VALKEY if is_valkey else ()))
    flags = ("--groups", groups, "--enable-debug-command", "yes", *(() if is_valkey else SETS_OF_REDIS_7_0))
    for title, names in ({"chosen": " ".join(units)} if units else usual).items():
        good = total = 0
        for unit in names.split():
            own = directory / Path(unit).name
            own.mkdir()
            with closing(Oracle(databases=16, directory=own, kind=kind)) as oracle:
                expected = passed(source, unit, HOST, oracle.port, own / "redis.log", left_out)
            if (
                "[ok]" not in (said := (own / "redis.log").read_text(errors="replace"))
                and "The End" not in said
            ):
                raise click.ClickException(f"The suite did not run:\n{said}")
            with Cluster(own, size=nodes, command=redraft_command(*flags)) as cluster:
                cluster.wait_until_leaders_stay()
                port = cluster.nodes[0].port
                failed = expected - passed(source, unit, HOST, port, own / "redraft.log", skipped)
            good, total = good + (expected - failed).total(), total + expected.total()
            print(
                f"{unit}: {(expected - failed).total()} of {expected.total()}",
                *failed,
                sep="\n    ",
                flush=True,
            )
        print(f"== {title}: {good} of {total} ({good / max(1, total):.1%})")


if __name__ == "__main__":
    main()
