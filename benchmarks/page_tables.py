"""The tables that `benchmarks.page` writes, from the JSON files of the benchmarks.

Each function in `BY_HEADING` gets the document of the command below its heading, and returns its tables.
The README has no figures of its own: its table repeats cells of these.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from statistics import geometric_mean, median
from typing import Any, Final, NamedTuple

from benchmarks.drawn import RATIO_MIN
from benchmarks.paired import LOCAL
from benchmarks.results import short_rate
from benchmarks.systems import DEFAULT, KVROCKS, PEER
from benchmarks.uncached import ENGINES

Document = dict[str, Any]
Table = list[list[str]]
"""The first row has the headings."""

PACED = {"SET": "SET", "GET": "GET", "script": "Script"}
LATENCY, PEERS, QUEUES = "Latency at a fixed rate", "Valkey and etcd", "Job queues"
MIXED, WORKLOADS, UNCACHED = "Mixed loads", "Everyday workloads", "Uncached data"
REPLICATED: Final = f"{PEER}, 2 replicas"
SYSTEMS: Final = {
    LOCAL: "Local reads",
    "--groups 3": "Three groups",
    REPLICATED: "Replicated Valkey",
    "etcd leader": "etcd",
}
BASIC_WORKLOADS: Final = {
    "SET": "SET, 50 clients",
    "GET": "GET, 50 clients",
    "SET, one client": "SET, one client",
    "GET, one client": "GET, one client",
}
LAYOUTS: Final = {"new": "A new cluster", "spread": "A spread cluster"}
SHOWN_UNCACHED: Final = {
    **{name: f"`{name}`" for name in ("GET", "SET", "HGET", "HSET", "LPOP", "SADD", "ZADD", "ZRANK")},
    "XADD with MAXLEN": "`XADD` with `MAXLEN`",
    "script with HINCRBY": "A script with `HINCRBY`",
}
SHOWN_COMMANDS: Final = "GET SET HSET ZADD JSON.SET PFCOUNT SCAN BLPOP RANDOMKEY"
SICKNESSES: Final = {
    "syncs": "Syncs hang",
    "writes": "Disk writes hang",
    "reads": "Disk reads hang",
    "cpu": "The node gets 2.5% of a core",
    "link": "Its link loses a fifth of the packets",
    "pause": "Its process is frozen",
    "kill": "Its process is killed",
}


def by_case(document: Document, column: str = "system") -> dict[str, dict[str, Document]]:
    cases: dict[str, dict[str, Document]] = {}
    for row in document["results"]:
        cases.setdefault(row["case"], {})[row[column]] = row
    return cases


def two_decimals(ratio: float) -> str:
    return "< 0.01" if ratio < 0.01 else f"{ratio:.2f}"


def mean_ratio(document: Document, system: str) -> float:
    return geometric_mean(row["ratio"] for row in document["results"] if row["system"] == system)


def ratios(document: Document) -> Table:
    """Return the base's rate and the other systems' ratios."""
    cases = by_case(document)
    base, *others = next(iter(cases.values()))
    table = [["Workload", *(SYSTEMS.get(name, name) for name in (base, *others))]]
    for case, rows in cases.items():
        cells = (two_decimals(rows[name]["ratio"]) for name in others)
        table.append([case, short_rate(rows[base]["median_rps"]), *cells])
    means = (f"**{mean_ratio(document, name):.2f}**" for name in others)
    return [*table, ["**Geometric mean**", "", *means]]


def queues(document: Document) -> list[Table]:
    cases = by_case(document)
    table = [["Library", *(SYSTEMS.get(name, name) for name in next(iter(cases.values())))]]
    for case, rows in cases.items():
        table.append([case, *(short_rate(row["median_rps"]) for row in rows.values())])
    return [table]


def latencies(document: Document, titles: dict[str, str]) -> Table:
    """The replicated Valkey is left out, because its latencies end before the reply to WAIT."""

    def cell(rounds: list[Document]) -> str:
        p50_ms, p99_ms = (median(each[name] for each in rounds) for name in ("p50_ms", "p99_ms"))
        return f"{p50_ms:.2f} / {p99_ms:.2f} ms"

    cases = by_case(document)
    systems = [name for name in cases["SET"] if name != REPLICATED]
    table = [["Workload", *(SYSTEMS.get(name, name) for name in systems)]]
    for case, title in titles.items():
        table.append([title, *(cell(cases[case][name]["rounds"]) for name in systems)])
    return table


def cpu_times(document: Document, titles: dict[str, str]) -> Table:
    cases = by_case(document)
    table = [["CPU time per request", *(SYSTEMS.get(name, name) for name in cases["SET"])]]
    for case, title in titles.items():
        times = (median(each["cpu_us"] for each in row["rounds"]) for row in cases[case].values())
        table.append([f"{title}, all processes", *(f"{each:,.0f} µs" for each in times)])
    return table


def peers(document: Document) -> list[Table]:
    """A single client's mean latency is the inverse of its rate."""
    cases = by_case(document)
    table = [["Workload", *(SYSTEMS.get(name, name) for name in cases["SET"])]]
    for case in ("SET", "GET"):
        cells = (short_rate(row["median_rps"]) for row in cases[case].values())
        table.append([f"{case}, rate of 50 clients", *cells])
    for case in ("SET", "GET"):
        cells = (f"{1000 / row['median_rps']:.2f} ms" for row in cases[f"{case}, one client"].values())
        table.append([f"{case}, mean latency of one client", *cells])
    return [table]


def mixed(document: Document) -> list[Table]:
    """A failed load counts with the ratio that `benchmarks.drawn` gives it."""
    limit = f"Ratios under {RATIO_MIN}"
    table = [["Cluster", PEER, DEFAULT, "Best ratio", "Worst ratio", limit, "Errors", "Longest wait"]]
    for layout, title in LAYOUTS.items():
        rows = [row for row in document["results"] if row["layout"] == layout]
        found, theirs = [row["ratio"] for row in rows], geometric_mean(row["valkey_rps"] for row in rows)
        counts = sum(each < RATIO_MIN for each in found), sum(bool(row["error"]) for row in rows)
        cells = [short_rate(theirs), short_rate(theirs * geometric_mean(found))]
        cells += [f"{max(found):.2g}", f"{min(found):.2g}", *(f"{each} of {len(rows)}" for each in counts)]
        table.append([title, *cells, f"{max(row['wait_s'] for row in rows):.1f} s"])
    return [table]


def uncached(document: Document) -> list[Table]:
    columns = [
        {name: row["cpu_us"] for name, row in document["results"][system].items()}
        for system in (*ENGINES, KVROCKS)
    ]
    base = columns[-1]
    table = [["Command", *(f"`{engine}`" for engine in ENGINES), KVROCKS]]
    table += [
        [title, *(f"{each[name]:.0f} µs" for each in columns)] for name, title in SHOWN_UNCACHED.items()
    ]
    found = [[each[name] / base[name] for name in base] for each in columns]
    mean = f"Mean ratio to Kvrocks, over all {len(base)} rows of the benchmark"
    for title, statistic in ((mean, geometric_mean), ("Worst ratio", max)):
        table.append([title, *(f"{statistic(each):.1f}" for each in found)])
    return [table]


def scaling(document: Document) -> list[Table]:
    cases = by_case(document, "size")
    table = [["Load", *next(iter(cases.values()))]]
    for case, rows in cases.items():
        title = case.replace("Plain", "Standard")  # This is the manual's word.
        table.append([title, *(short_rate(row["rps"]) for row in rows.values())])
    return [table]


def sick_nodes(document: Document) -> list[Table]:
    table = [["Failure", "At the leader", "At a follower"]]
    for name, rows in by_case(document, "at").items():
        table.append([SICKNESSES[name], *(f"{row['longest_s']:.2f} s" for row in rows.values())])
    return [table]


def commands(document: Document) -> list[Table]:
    """Return the worst row of some commands, and statistics of all rows that have a peer."""
    costs = [each for each in document["results"] if each["peer"]]
    engines = list(costs[0]["ours_us"])
    table = [["Command, at its worst ratio", "Peer", *(f"`{engine}`" for engine in engines)]]
    for name in SHOWN_COMMANDS.split():
        variants = (each for each in costs if each["row"].split()[0] == name)
        cost = max(variants, key=lambda each: each["ours_us"][engines[0]] / each["peer_us"])
        cells = (f"{us / cost['peer_us']:.1f}" for us in cost["ours_us"].values())
        data = cost["row"].rpartition("(")[2].removesuffix(")")
        table.append([f"`{name}`, {data}", f"{cost['peer_us']:.1f} µs, {cost['peer']}", *cells])
    columns = [[each["ours_us"][engine] / each["peer_us"] for each in costs] for engine in engines]
    table += [
        [f"**Median of all {len(costs)} calls**", "", *(f"**{median(each):.1f}**" for each in columns)],
        ["Calls with a ratio over 30", "", *(str(sum(ratio > 30 for ratio in each)) for each in columns)],
    ]
    return [table]


def formatted(document: Document, templates: dict[str, str]) -> Table:
    """Return a row for each title and template, with a cell for each set of figures."""
    columns = document["results"].values()
    return [[title, *map(template.format_map, columns)] for title, template in templates.items()]


def search(document: Document) -> list[Table]:
    def compared(name: str) -> str:
        return "{NAME, per second:,.0f}/s ({NAME, ratio:.2f})".replace("NAME", name)

    templates = {
        "Writes with an index (ratio to those without)": compared("indexed writes"),
        "A tag query, one client (ratio to `HGETALL`)": compared("tag query -c 1"),
        "The same with 50 clients": compared("tag query -c 50"),
        "A common phrase (ratio to its rarest word)": compared("common phrase"),
        "The 10 nearest vectors (ratio to plain numpy)": compared("KNN"),
        "Building the index": "{rebuild, seconds:.1f} s",
        "The index's memory per document": "{reported bytes per document:,.0f} B",
        "Another client's longest wait during a build": "{longest wait during the rebuild, ms:.0f} ms",
        "The same during bulk writes": "{longest wait during indexed writes, ms:.0f} ms",
    }
    sizes = (f"{int(size):,}" for size in document["results"])
    return [[["Documents", *sizes], *formatted(document, templates)]]


def footprint(document: Document) -> list[Table]:
    templates = {
        "Share of a core when idle": "{idle_cores:.1%}",
        "Memory when empty": "{empty_mb:.0f} MB",
        "Memory with the keys": "{full_mb:.0f} MB",
        "Restart after `kill -9`": "{restart_s:.1f} s",
    }
    peer, *engines = document["results"]
    return [[["Per node", peer, *(f"`{engine}`" for engine in engines)], *formatted(document, templates)]]


BY_HEADING: Final[dict[str, Callable[[Document], list[Table]]]] = {
    LATENCY: lambda document: [cpu_times(document, PACED), latencies(document, PACED)],
    PEERS: peers,
    QUEUES: queues,
    MIXED: mixed,
    WORKLOADS: lambda document: [ratios(document), latencies(document, BASIC_WORKLOADS)],
    "Failing nodes": sick_nodes,
    "More nodes": scaling,
    "The cost of each command": commands,
    "Search": search,
    "Memory and startup": footprint,
    UNCACHED: uncached,
}


def method(documents: Sequence[Document]) -> Table:
    facts = documents[0]["machine"]
    release, commit = facts["redraft"].split()
    programs = {"Valkey": "valkey-server", "Redis": "redis-server", "Kvrocks": "kvrocks", "etcd": "etcd"}
    versions = {name: re.search(r"\d+\.\d+", facts[program]) for name, program in programs.items()}
    return [
        ["Part", "In this run"],
        ["redraft", f"{release}, commit `{commit}`, on {facts['python']}"],
        ["Peers", ", ".join(f"{name} {found[0]}" for name, found in versions.items() if found)],
        ["Machine", f"{facts['cpu']}, {facts['memory']}"],
        ["Disk", facts["disk"]],
        ["CPU time taken by the host", f"At most {max(each['stolen_share'] for each in documents):.1%}"],
    ]


class Headline(NamedTuple):
    """A row of the README, and the row that it repeats from the last table below a heading."""

    title: str
    heading: str
    row: str
    """The start of that row's first cell."""
    others: tuple[str, ...] = ()
    ours: str = DEFAULT


DURABLE_PEERS: Final = ("Replicated Valkey", "etcd")
HEADLINES: Final = (
    Headline("`SET` at 1,000/s, median / p99", LATENCY, "SET"),
    Headline("`GET` at 1,000/s, median / p99", LATENCY, "GET"),
    Headline("`GET` by one client, with nodes in three zones, median / p99", WORKLOADS, "GET, one client"),
    Headline("`SET` by 50 clients", PEERS, "SET, rate", DURABLE_PEERS),
    Headline("`GET` by 50 clients", PEERS, "GET, rate", DURABLE_PEERS),
    Headline("Jobs through BullMQ", QUEUES, "BullMQ"),
    Headline("Mixed loads on a new cluster", MIXED, LAYOUTS["new"]),
    Headline("Mixed loads, with the keys sharded over five nodes", MIXED, LAYOUTS["spread"]),
    Headline("Uncached data, CPU time of a `GET`", UNCACHED, "`GET`", (KVROCKS,), "`rocksdb`"),
    Headline("Uncached data, relative CPU time of 30 commands", UNCACHED, "Mean", (KVROCKS,), "`rocksdb`"),
)


def summary(tables: dict[str, list[Table]]) -> Table:
    """Return the README's table, given the tables below each heading."""
    table = [["Load", DEFAULT, "One Valkey", "Others"]]
    for each in HEADLINES:
        headings, *rows = tables[each.heading][-1]
        (cells,) = (dict(zip(headings, row, strict=True)) for row in rows if row[0].startswith(each.row))
        others = ", ".join(f"{name}: {cells[name]}" for name in each.others)
        table.append([each.title, cells[each.ours], cells.get(PEER, ""), others])
    return table
