"""Whatever commands have built survives every way out of a cluster and back, for each registered type."""

from __future__ import annotations

import random
import time
from contextlib import ExitStack

import msgspec
import pytest
from xxhash import xxh3_128_digest

from redraft.base.databases import MARK
from redraft.cli.main import run
from redraft.commands.arguments import INT64_MAX
from redraft.commands.generic.data_types import DATA_TYPES
from redraft.commands.strings.uploads import upload_name
from redraft.tools.transfer.records import KeyRecord
from redraft.tools.transfer.target import POSITION_KEY
from redraft.tools.transfer.values import have_same_value
from tests.cluster.transfer.built_values import KEY, RECIPES, layered_filter, long_string, many_pending
from tests.support import campaign
from tests.support.cluster.harness import HOST, Cluster
from tests.support.cluster.wait import wait_until
from tests.support.transfer.imports import at
from tests.support.transfer.real_redis import LATER_MS, client_of

NAMES = (
    POSITION_KEY, upload_name(1, 1, 1) + b"x", MARK, MARK + b" slot 0", b"\r\nREDRAFT\r\n",
    b"", b"\0", b"{}", b"{a}*[", b"12", b"KEYS", b"\xff" * 600,
)  # fmt: skip
DATABASES = (0, 1, 15)
EXTREME_SAMPLE = (long_string, many_pending, layered_filter)


def test_every_type_has_a_recipe():
    """A new type needs builders in `tests.cluster.transfer.built_values`."""
    assert {each.name for each in DATA_TYPES} == {name for name, each in RECIPES.items() if each.extreme}


def on_key(client, place, commands):
    database, key = place
    client.select(database)
    return client.call_all([[key if word is KEY else word for word in words] for words in commands])


class Journey:
    """Builds keys at home, and compares them with what each way leaves at home or brings abroad."""

    def __init__(self, path, stack, rng):
        self.path, self.rng, self.expected = path, rng, {}
        self.engines = rng.sample(["hash", "btree", "rocksdb"], 3)
        self.cluster, self.home = self._start(stack, "home", REDRAFT_ARCHIVE_DIR=str(path / "archive"))
        _, self.abroad = self._start(stack, "abroad", REDRAFT_ENGINE=self.engines[0])

    def _start(self, stack, name, **settings):
        (self.path / name).mkdir()
        cluster = stack.enter_context(Cluster(self.path / name, size=1, groups=2, settings=settings))
        return cluster, stack.enter_context(client_of(cluster.nodes[0].port))

    def build(self, builders):
        """The first backup is taken when each value is half built."""
        places = [(each, name) for each in DATABASES for name in NAMES]
        self.rng.shuffle(builders)
        plans = {places[number]: list(build(self.rng)) for number, build in enumerate(builders)}
        for place, commands in plans.items():
            on_key(self.home, place, commands[: len(commands) // 2])
        assert at(self.home, "backup", self.path / "half") == 0
        for place, commands in plans.items():
            expiry = self.rng.choice([[], *([("PEXPIREAT", KEY, ms)] for ms in (LATER_MS, INT64_MAX))])
            on_key(self.home, place, commands[len(commands) // 2 :] + expiry)
            self.expected[place] = self._observe(self.home, place)
        self.built_at = time.time()

    def _observe(self, client, place):
        kind, expiry, payload = on_key(client, place, [("TYPE", KEY), ("PEXPIRETIME", KEY), ("DUMP", KEY)])
        assert payload is not None, f"{place} is missing"
        shown = msgspec.msgpack.encode(on_key(client, place, RECIPES[kind].reads))
        return (kind, expiry, xxh3_128_digest(shown)), KeyRecord(*place, max(0, expiry), payload)

    def check(self, client):
        for place, (expected, record) in self.expected.items():
            shown, found = self._observe(client, place)
            is_same = have_same_value(found, record)
            assert (shown, is_same) == (expected, True), place
        assert sum(client.call_in(each, [("DBSIZE",)])[0] for each in DATABASES) == len(self.expected)

    def restore(self, name, *options):
        assert at(self.abroad, "restore", self.path / name, "--flush", *options) == 0
        self.check(self.abroad)

    def backups(self):
        for name, options in (("full", ()), ("incremental", ("--since", self.path / "half"))):
            assert at(self.home, "backup", self.path / name, *options) == 0
            assert run(["backup", "verify", str(self.path / name)]) == 0
            self.restore(name)

    def point_in_time(self):
        words = "restore", self.path / "half", "--flush", "--archive", self.path / "archive"
        wait_until(
            lambda: at(self.abroad, *words, "--to", self.built_at + 0.1) == 0, timeout_s=60, what="a restore"
        )
        self.check(self.abroad)

    def export_and_import(self):
        assert at(self.home, "export", self.path / "dump.rdb") == 0
        assert at(self.abroad, "import", self.path / "dump.rdb", "--flush") == 0
        self.check(self.abroad)

    def dump_and_restore(self):
        self.abroad.call("FLUSHALL")
        for place, (_, record) in self.expected.items():
            on_key(self.abroad, place, [("RESTORE", KEY, record.expires_at_ms, record.payload, "ABSTTL")])
        self.check(self.abroad)

    def migrate(self):
        """MIGRATE sends the time that is left, which the transfer prolongs."""
        self.abroad.call("FLUSHALL")
        port = self.abroad.endpoint.address.port
        for place, (_, record) in self.expected.items():
            on_key(self.home, place, [("MIGRATE", HOST, port, "", place[0], 60_000, "KEYS", KEY)])
            on_key(self.abroad, place, [("PEXPIREAT", KEY, record.expires_at_ms, "XX")])
        self.check(self.abroad)

    def moves_of_slots(self):
        for words in ("slots move 0-8191 --to 2", "group split 2", "slots move 12288-16383 --to 1"):
            assert at(self.home, *words.split()) == 0
        self.check(self.home)

    def snapshots_and_engines(self):
        [node] = self.cluster.nodes
        for engine in self.engines:
            self.home.call("SAVE")
            self.home.close()
            self.cluster.kill(node)
            node.process.command += ["--engine", engine]
            self.cluster.restart(node)
            self.check(self.home)


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", campaign.seeds(1, 4))
@pytest.mark.parametrize("size", campaign.first_then_campaign(["ordinary", "sample", "extreme"]))
def test_every_value_survives_every_way(tmp_path, size, seed):
    recipes = [RECIPES[each.name] for each in DATA_TYPES]
    ordinary = [each.ordinary for each in recipes] * (len(DATABASES) * len(NAMES) // len(recipes))
    extreme = [build for each in recipes for build in each.extreme]
    builders = {"ordinary": ordinary, "sample": list(EXTREME_SAMPLE), "extreme": extreme}
    with ExitStack() as stack:
        journey = Journey(tmp_path, stack, random.Random(seed))
        journey.build(builders[size])
        journey.backups()
        journey.point_in_time()
        journey.export_and_import()
        journey.dump_and_restore()
        journey.moves_of_slots()
        journey.snapshots_and_engines()
        journey.migrate()
