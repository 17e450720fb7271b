"""The benchmarks run, and do their sums right: figures are claims too."""

from __future__ import annotations

import json
import shlex
import shutil
import subprocess
import sys
from collections import defaultdict
from contextlib import ExitStack
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from itertools import permutations
from pathlib import Path

import click
import pytest
import redis

from benchmarks import commands, drawn, machine, page, page_tables, resize_clients, uncached
from benchmarks.command_calls import LEFT_OUT, ROWS, Row, Sample
from benchmarks.load import LoadError, Rate, Route, divided_load
from benchmarks.paired import Plan, run_rounds
from benchmarks.results import Results
from benchmarks.systems import DEFAULT, PEER, Etcd
from benchmarks.workloads import EVERYDAY, Workload
from redraft.commands.table.all_commands import COMMANDS
from tests.support import redis_server
from tests.support.cluster.harness import ROOT
from tests.support.cluster.machines import Machine
from tests.support.cluster.ports import free_client_port
from tests.support.cluster.wait import wait_until

CASE = Workload("SET", "")


def test_benchmarks_take_the_median_of_ratios_within_rounds() -> None:
    """A round in which the machine was slow for both systems does not move the ratio."""
    results = Results("redis-server")
    for theirs, ours in ((100.0, 40.0), (10.0, 5.0), (200.0, 90.0)):
        results.add(CASE, "redis-server", Rate(theirs, 1, 2, 1000))
        results.add(CASE, "redraft leader", Rate(ours, 1, 2, 1000))
    assert results.ratio(CASE, "redraft leader") == 0.45
    assert results.median(CASE, "redraft leader") == 40.0
    assert results.ratio(CASE, "never measured") is None


@pytest.mark.slow
def test_new_node_takes_less_than_10_mb_beside_its_reserve(tmp_path: Path) -> None:
    """With default settings, after its first write; the log's two segments are most of it."""
    with Machine(tmp_path, free_client_port(1)) as node, node.client() as client:
        node.start(None)
        wait_until(
            lambda: client.set("key", "value"),
            timeout_s=60,
            what="a write",
            expected=(redis.ConnectionError,),
        )
        wait_until(
            lambda: len(list(node.directory.glob("log/*.log"))) >= 2, timeout_s=60, what="the spare segment"
        )
        reserve = node.directory / "reserve"
        wait_until(lambda: 23 << 20 < reserve.stat().st_size < 25 << 20, timeout_s=60, what="the reserve")
        wait_until(
            lambda: 8 << 20 < machine.disk_bytes(node.directory) - reserve.stat().st_size < 10_000_000,
            timeout_s=10,
            what="the other files are small",
        )


def test_benchmarks_pair_each_round_in_a_random_order() -> None:
    calls = []

    def load(name: str, rps: float, seconds: int) -> Rate:
        calls.append((name, seconds))
        return Rate(rps / seconds, 1, 2, 1000)

    plan = Plan(rounds=40, seconds=1, only="", groups=(), json_path=None, parent=ROOT)
    results = Results(PEER)
    run_rounds(plan, results, CASE, {PEER: partial(load, PEER, 100), DEFAULT: partial(load, DEFAULT, 25)})
    assert set(zip(calls[::2], calls[1::2], strict=True)) == set(permutations([(PEER, 1), (DEFAULT, 1)]))
    assert [rate.rps for rate in results.rates[CASE][DEFAULT]] == [25] * 40
    assert results.ratios(DEFAULT) == [0.25]


@pytest.mark.campaign
def test_benchmarks_workloads_measure_every_system(directory: Path) -> None:
    """`python -m benchmarks.workloads`, as short as it goes."""
    out = directory / "workloads.json"
    flags = ["--rounds", "1", "--only", "SET by TLS", "--groups", "1", "--replicas", "--loopback"]
    command = [sys.executable, "-m", "benchmarks.workloads", *flags, "--json", out, "--dir", directory]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=110, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    ratios = {row["system"]: row["ratio"] for row in json.loads(out.read_text())["results"]}
    assert list(ratios) == ["Valkey", "redraft", "--groups 1", "Valkey, 2 replicas"]
    assert ratios["Valkey"] == 1
    assert min(ratios.values()) > 0


def test_benchmarks_divide_clients_among_zones(monkeypatch: pytest.MonkeyPatch) -> None:
    """Rates add up, the slowest zone gives the latency, and a lone client is in the first zone."""
    monkeypatch.setattr(
        "benchmarks.load.timed_load", lambda to, options, *_: Rate(int(options[-1]), to.port, to.port, 0)
    )
    routes = [Route(1), Route(3), Route(2)]
    assert divided_load(routes, 50, [], [], 1) == Rate(50, 3, 3, 50)
    assert divided_load(routes, 1, [], [], 1) == Rate(1, 1, 1, 1)


@pytest.mark.campaign
def test_benchmarks_workloads_have_delays_in_zones(directory: Path) -> None:
    """Without root, it uses loopback."""
    out = directory / "zones.json"
    flags = ["--rounds", "1", "--only", "SET, one", "--rtt-ms", "20", "--json", out, "--dir", directory]
    page.run("workloads", *flags)
    document = json.loads(out.read_text())
    (ours,) = (row for row in document["results"] if row["system"] == DEFAULT)
    assert document["parameters"]["network"] == "loopback" or 0 < ours["median_rps"] < 1 / 0.020


@pytest.mark.campaign
def test_benchmarks_scaling_measures_every_size_beside_its_control(directory: Path) -> None:
    """Without quotas, which need root."""
    out = directory / "scaling.json"
    flags = ["--nodes", "3,4", "--share", "0", "--seconds", "1", "--only", "SET", "--json", out]
    command = [sys.executable, "-m", "benchmarks.scaling", *flags, "--dir", directory]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=200, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    rates = {(row["case"], row["machines"]): row["rps"] for row in json.loads(out.read_text())["results"]}
    cases = "Cluster clients: SET", "Plain clients: SET", "Plain clients: MSET of 3", "Valkey Cluster: SET"
    assert list(rates) == [(case, machines) for case in cases for machines in (3, 4)]
    assert min(rates.values()) > 0


@pytest.mark.campaign
def test_benchmarks_growth_samples_every_step(directory: Path) -> None:
    has_bullmq = (ROOT / "tests/programs/node/node_modules/bullmq").exists()
    if not (has_bullmq and find_spec("celery") and find_spec("rq") and shutil.which("sidekiq")):
        pytest.skip("needs BullMQ, Celery, RQ and Sidekiq")
    out = directory / "growth.json"
    page.run("growth", "--load", "queues", "--add", "3", "--share", "0", "--json", out, "--dir", directory)
    samples = json.loads(out.read_text())["samples"]
    assert {each["machines"] for each in samples if each["rps"] > 0} == {3, 6}


@pytest.mark.campaign
def test_benchmarks_footprint_measures_every_engine(directory: Path) -> None:
    out = directory / "footprint.json"
    page.run("footprint", "--keys", "50000", "--seconds", "0.1", "--json", out, "--dir", directory)
    document = json.loads(out.read_text())
    assert all(0 < each["empty_mb"] < each["full_mb"] for each in document["results"].values())
    (table,) = page_tables.footprint(document)
    assert set(table[0][1:]) == {"Redis", "`hash`", "`btree`", "`rocksdb`"}


@pytest.mark.campaign
def test_benchmarks_latency_keeps_its_rate(directory: Path) -> None:
    out = directory / "latency.json"
    page.run("latency", "--rate", "200", "--rounds", "1", "--seconds", "1", "--json", out, "--dir", directory)
    document = json.loads(out.read_text())
    rounds = [each for row in document["results"] for each in row["rounds"]]
    assert [each["requests"] >= 150 and 0 < each["p50_ms"] <= each["p99_ms"] for each in rounds] == [True] * 6
    assert all(each["cpu_us"] > 0 for each in rounds)
    _cpu_times, table = page_tables.BY_HEADING[page_tables.LATENCY](document)
    assert table[0] == ["Workload", "Valkey", "redraft"]


def tables_below(heading: str, path: Path) -> list[page_tables.Table]:
    """Return the tables of a section without the rules under their headings."""
    return [
        [[cell.strip() for cell in line.split("|")[1:-1]] for line in each.splitlines() if "---" not in line]
        for each in page.TABLE.findall(page.section(path.read_text(), heading))
    ]


def test_every_table_of_the_performance_page_is_measured() -> None:
    """Each section has one command, whose benchmark accepts its options."""
    rest = page.PAGE.read_text()
    for heading in page_tables.BY_HEADING:
        name, *flags = shlex.split(page.command_of(heading))
        import_module(f"benchmarks.{name}").main.make_context(name, [*flags, "--json", "out"])
        rest = rest.replace(page.section(page.page_of(heading).read_text(), heading), "")
    assert not page.TABLE.search(rest.replace(page.section(rest, "Method"), ""))


def test_readme_repeats_the_figures_of_the_manual() -> None:
    tables = {heading: tables_below(heading, page.page_of(heading)) for heading in page_tables.BY_HEADING}
    assert tables_below("Speed", page.README) == [page_tables.summary(tables)]


def test_page_replaces_only_the_tables_of_a_section() -> None:
    results = Results(PEER)
    for case, ours in ((CASE, 500.0), (Workload("GET", ""), 2000.0)):
        results.add(case, PEER, Rate(2000, 1, 2, 1000))
        results.add(case, DEFAULT, Rate(ours, 1, 2, 1000))
    table = page_tables.ratios(results.document({}, {}))
    text = "## One\nBefore.\n| old |\nAfter.\n### Two\n| old |\n"
    assert page.with_tables(text, "One", [table]) == (
        "## One\nBefore.\n"
        "| Workload | Valkey | redraft |\n"
        "| --- | --- | --- |\n"
        "| SET | 2k/s | 0.25 |\n"
        "| GET | 2k/s | 1.00 |\n"
        "| **Geometric mean** |  | **0.50** |\n"
        "After.\n### Two\n| old |\n"
    )
    with pytest.raises(click.ClickException, match="instead of 2"):
        page.with_tables(text, "One", [table, table])


def test_page_writes_one_run_to_the_readme_and_the_manual() -> None:
    """A load that has failed lowers the mean."""

    def paired(cases: list[Workload], *systems: str) -> page_tables.Document:
        results = Results(PEER)
        for case in cases:
            for number, system in enumerate((PEER, DEFAULT, *systems)):
                results.add(case, system, Rate(4000 >> number, 1 + number, 5 + number, 1000, 100 << number))
        return results.document({}, {})

    loads = [
        {"layout": layout, "valkey_rps": 2000, "ratio": ratio, "error": error, "wait_s": 0.5}
        for layout in page_tables.LAYOUTS
        for ratio, error in ((0.1, ""), (drawn.FAILED_RATIO, "TIMEOUT"))
    ]
    costs = {
        system: {name: {"cpu_us": us} for name in (*uncached.SMALL_ROWS, *uncached.LARGE_ROWS, uncached.SCAN)}
        for system, us in (("rocksdb", 40), ("btree", 30), (uncached.KVROCKS, 20))
    }
    basic = [each for each in EVERYDAY if each.suits_etcd]
    documents = {
        page_tables.LATENCY: paired([Workload(name, "") for name in page_tables.PACED]),
        page_tables.PEERS: paired(basic, page_tables.REPLICATED, Etcd.name),
        page_tables.QUEUES: paired([Workload("BullMQ", "")]),
        page_tables.MIXED: {"results": loads},
        page_tables.WORKLOADS: paired(basic),
        page_tables.UNCACHED: {"results": costs},
    }
    facts = defaultdict(str, redraft="7.7.0 abcdef", cpu="Z80, 2 cores")
    texts = page.rewritten(
        {heading: each | {"machine": facts, "stolen_share": 0} for heading, each in documents.items()}
    )
    for expected in (
        "| `SET` at 1,000/s, median / p99 | 2.00 / 6.00 ms | 1.00 / 5.00 ms |  |",
        "| `SET` by 50 clients | 2k/s | 4k/s | Replicated Valkey: 1k/s, etcd: 500/s |",
        "| Jobs through BullMQ | 2k/s | 4k/s |  |",
        "| Mixed loads on a new cluster | 20/s | 2k/s |  |",
        "of 30 commands | 2.0 |  | Kvrocks: 1.0 |",
        "Measured with release 7.7.0 (Z80, 2 cores).",
    ):
        assert expected in texts[page.README]
    assert "| GET, mean latency of one client | 0.25 ms | 0.50 ms | 1.00 ms | 2.00 ms |" in texts[page.PAGE]
    assert "| A new cluster | 2k/s | 20/s | 0.1 | 0.001 | 1 of 2 | 1 of 2 | 0.5 s |" in texts[page.PAGE]
    assert "| `GET` | 40 µs | 30 µs | 20 µs |" in texts[page.LONG_RUNS]
    assert texts[page.LONG_RUNS].count("release 7.7.0") == 1


def test_page_refuses_a_busy_host_missing_zones_and_mixed_runs() -> None:
    quiet = {"stolen_share": 0.01, "parameters": {"network": "loopback"}}
    page.check_conditions("workloads --loopback", quiet)
    with pytest.raises(click.ClickException, match="needs zones"):
        page.check_conditions("workloads", quiet)
    with pytest.raises(click.ClickException, match="took 20%"):
        page.check_conditions("workloads --loopback", quiet | {"stolen_share": 0.2})
    with pytest.raises(click.ClickException, match="mix new and old"):
        page.check_one_run([{"machine": {"redraft": each, "cpu": "same"}} for each in ("old", "new")])


def test_every_command_is_measured_or_left_out_for_a_reason() -> None:
    measured = {commands.command_of(row) for row in ROWS}
    excused = " ".join(LEFT_OUT.values()).split()
    known = set()
    for parent in COMMANDS:
        for command in parent.subcommands or [parent]:
            names = {command.name.decode(), parent.name.decode(), f"@{parent.group}"}
            assert (command in measured) == names.isdisjoint(excused), command.name
            known |= names
    assert known >= set(excused)


@pytest.mark.parametrize(
    ("call", "complaint"), [("GET KEY", "WRONGTYPE"), ("LPOP KEY", "emptied"), ("LPOS KEY #", "no data")]
)
def test_a_call_without_data_is_not_measured(directory: Path, call: str, complaint: str) -> None:
    redis_server.program()
    with ExitStack() as stack:
        server = commands.Server(commands.installed_peers(directory)[0], stack)
        with pytest.raises(LoadError, match=complaint):
            server.measure(Row(call, Sample("short list", "RPUSH KEY <# >", 10, keys=1)), 1, 100)


@pytest.mark.campaign
def test_benchmarks_commands_measures_every_engine(directory: Path) -> None:
    out, engines = directory / "commands.json", ["hash", "btree", "rocksdb"]
    flags = ["--only", "^(ZPOPMIN|HSCAN) ", "--json", str(out), "--dir", str(directory)]
    command = [sys.executable, "-m", "benchmarks.commands", *flags, *(f"--engine={each}" for each in engines)]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=110, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    results = json.loads(out.read_text())["results"]
    assert [list(row["ours_us"]) for row in results] == [engines] * 4
    assert all(min(row["peer_us"], *row["ours_us"].values()) > 0 for row in results)


@pytest.mark.campaign
def test_benchmarks_large_values_measures_every_call(directory: Path) -> None:
    redis_server.program()
    out = directory / "large_values.json"
    flags = ["--members", "1000", "--rounds", "1", "--json", str(out), "--dir", str(directory)]
    command = [sys.executable, "-m", "benchmarks.large_values", *flags]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=110, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    for times in json.loads(out.read_text())["results"].values():
        stall_ms, total_ms = times["hash"]
        assert stall_ms <= total_ms


@pytest.mark.campaign
@pytest.mark.timeout(900)
def test_benchmarks_resize_takes_every_step(directory: Path) -> None:
    """`python -m benchmarks.resize`, with little data, which `maxmemory` makes worth spreading."""
    out = directory / "resize.json"
    flags = ["--megabytes", "20", "--memory", "0", "--calm", "2", "--calm-ms", "inf", "--rest", "3"]
    flags += ["--rate", "100", "--upgrade-from", ROOT]
    flags += ["--engine", "hash", "--set", "maxmemory=400mb"]
    flags += ["--set", "snapshot_log_bytes=2mb", "--set", "log_tail_bytes=256kb"]
    command = [sys.executable, "-m", "benchmarks.resize", *flags, "--json", out, "--dir", directory]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=880, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    found = json.loads(out.read_text())
    rows = found["results"]
    assert [len(row["disk_bytes"]) for row in rows] == [3, 3, 3, 3, 3, 3, 2, 3, 6, 5, 3, 3]
    assert all(row.get("requests") or row["burst_requests"] for row in rows[:-1])
    assert any("burst_p99_ms" in row for row in rows)


def test_benchmarks_resize_separates_latencies_in_bursts_and_notes_every_failure(monkeypatch) -> None:
    """Requests outside the step have no part in its latencies, but only a kill excuses their failure."""
    rows = [(0, 900), (10, 1), (21, 70), (30, 2), (99, 900)]
    seen = {"rows": rows, "errors": {"lost": 2}, "failures": [0, 99], "wrong": ["key:1"]}
    monkeypatch.setattr(resize_clients, "tell", lambda *_: json.dumps(seen))
    problems: list[str] = []
    clients = resize_clients.Clients(None, problems)
    clients._burst_edges += [20, 22]
    clients.kills.append((100, 110))
    row = clients.latencies(5, 50)
    assert (row["requests"], row["longest_ms"], row["burst_requests"], row["burst_p99_ms"]) == (2, 2, 1, 70)
    assert [problem.split()[:3] for problem in problems] == [
        ["1", "requests", "failed,"],
        ["1", "values", "are"],
    ]


def test_benchmarks_draw_every_kind_and_the_same_load_for_a_seed() -> None:
    assert drawn.draw(1) == drawn.Case("two counters", 15, 1, 1000, 256, beside="job by script")
    cases = list(map(drawn.draw, drawn.seeds_in("1-300,999")))
    assert {case.kind for case in cases} == set(drawn.KINDS)
    assert max(case.clients * case.depth for case in cases) <= drawn.COMMANDS_MAX


@pytest.mark.campaign
def test_benchmarks_drawn_measures_every_layout(directory: Path) -> None:
    out = directory / "drawn.json"
    flags = ["--seeds", "1", "--seconds", "1", "--json", out, "--dir", directory]
    command = [sys.executable, "-m", "benchmarks.drawn", *flags]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=280, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    rows = json.loads(out.read_text())["results"]
    assert [(row["layout"], row["error"]) for row in rows] == [("new", ""), ("spread", "")]
    assert all(row["rps"] and row["wait_s"] for row in rows)


@pytest.mark.campaign
def test_benchmarks_large_data_takes_every_step(directory: Path) -> None:
    out = directory / "large.json"
    flags = ["--keys", "5000", "--memory", "0", "--no-kvrocks", "--json", out, "--dir", directory]
    command = [sys.executable, "-m", "benchmarks.large_data", *flags]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=280, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    (rows,) = json.loads(out.read_text())["results"].values()
    assert len(rows) == 10


@pytest.mark.campaign
def test_benchmarks_uncached_measures_every_row(directory: Path) -> None:
    out = directory / "uncached.json"
    flags = ["--collections", "20", "--requests", "400", "--no-kvrocks", "--json", out, "--dir", directory]
    command = [sys.executable, "-m", "benchmarks.uncached", *flags]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=280, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    results = json.loads(out.read_text())["results"]
    assert {name: len(rows) for name, rows in results.items()} == {"rocksdb": 30, "btree": 30}


@pytest.mark.campaign
def test_benchmarks_search_measures_every_ratio(directory: Path) -> None:
    """`python -m benchmarks.search` runs with few documents on one node."""
    out = directory / "search.json"
    flags = [
        "--sizes",
        "500",
        "--nodes",
        "1",
        "--rounds",
        "1",
        "--seconds",
        "1",
        "--json",
        out,
        "--dir",
        directory,
    ]
    command = [sys.executable, "-m", "benchmarks.search", *flags]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    figures = json.loads(out.read_text())["results"]["500"]
    assert sum(value > 0 for name, value in figures.items() if name.endswith("ratio")) == 6


@pytest.mark.campaign
def test_benchmarks_backups_measure_every_destination(directory: Path) -> None:
    """`python -m benchmarks.backups` runs with little data."""
    out = directory / "backups.json"
    flags = ["--megabytes", "1", "--mixed", "--rounds", "1", "--json", out, "--dir", directory]
    command = [sys.executable, "-m", "benchmarks.backups", *flags]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    rows = json.loads(out.read_text())["results"]
    assert [min(figures.values()) > 0 for figures in rows.values()] == [True] * 10


@pytest.mark.campaign
@pytest.mark.parametrize(("format_", "rows"), [("keys", 10), ("files", 12), ("kvrocks", 10)])
def test_benchmarks_file_backups_measure_every_part(directory: Path, format_: str, rows: int) -> None:
    """`python -m benchmarks.file_backups` runs with little data, and leaves none behind."""
    for program in ("weed", "kvrocks", "rclone") if format_ == "kvrocks" else ("weed",):
        if not shutil.which(program):
            pytest.skip(f"{program} is not installed")
    out = directory / "backups.json"
    flags = ["--keys=5000", f"--format={format_}", "--seconds=1", "--json", out, "--dir", directory]
    command = [sys.executable, "-m", "benchmarks.file_backups", *flags]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=180, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert len(json.loads(out.read_text())["results"]) == rows
    assert list(directory.iterdir()) == [out]


@pytest.mark.campaign
def test_benchmarks_session_store_reports_every_period(directory: Path) -> None:
    """`python -m benchmarks.session_store` runs for a few seconds, in which its first sessions expire."""
    out = directory / "sessions.json"
    flags = [
        "--rate=100",
        "--reads=50",
        "--ttl=2",
        "--seconds=4",
        "--period=2",
        "--json",
        out,
        "--dir",
        directory,
    ]
    command = [sys.executable, "-m", "benchmarks.session_store", *flags]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    rows = json.loads(out.read_text())["results"]
    assert [min(row.values()) > 0 for row in rows] == [True, True]
    assert rows[-1]["keys"] < 4 * 100
