"""The tables of docs/reference/performance.md, from the JSON files of the benchmarks.

Each function in `BY_HEADING` gets a document for each command below its heading, and returns its tables.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from statistics import geometric_mean, median
from typing import Any, Final

from benchmarks.paired import DEFAULT, LOCAL, PEER
from benchmarks.placement import LEADER, OWN
from benchmarks.results import short_rate
from benchmarks.systems import Etcd

Document = dict[str, Any]
Table = list[list[str]]
"""The first row has the headings."""

WORKLOADS, PROGRAMS, LOOPBACK = "Everyday workloads", "Real programs", "Without network delays"
PEERS, DRAWN = "Valkey and etcd", "Drawn loads"
REPLICATED: Final = f"{PEER}, 2 replicas"
SYSTEMS: Final = {
    LOCAL: "Local reads",
    "--groups 3": "Three groups",
    REPLICATED: "Replicated Valkey",
    "redis-server": "Redis",
    "redis-server fsync": "Redis, syncing every write",
    "redraft leader": "redraft",
    "etcd leader": "etcd",
}
BASIC_WORKLOADS: Final = {
    "SET": "SET, 50 clients",
    "GET": "GET, 50 clients",
    "SET, one client": "SET, one client",
    "GET, one client": "GET, one client",
}
LAYOUTS: Final = {"new": "A new cluster", "full": "A full cluster", "spread": "A spread cluster"}
SHOWN_COMMANDS: Final = "GET SET HSET LPUSH ZADD XREAD JSON.SET PFCOUNT SCAN BLPOP RANDOMKEY"
SICKNESSES: Final = {
    "syncs": "Syncs hang",
    "writes": "Disk writes hang",
    "reads": "Disk reads hang",
    "cpu": "The node gets 2.5% of a core",
    "link": "Its link loses a fifth of the packets",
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


def ratios(document: Document, title: str = "Workload") -> Table:
    """Return the base's rate and the other systems' ratios."""
    cases = by_case(document)
    base, *others = next(iter(cases.values()))
    table = [[title, *(SYSTEMS.get(name, name) for name in (base, *others))]]
    for case, rows in cases.items():
        cells = (two_decimals(rows[name]["ratio"]) for name in others)
        table.append([case, short_rate(rows[base]["median_rps"]), *cells])
    means = (f"**{mean_ratio(document, name):.2f}**" for name in others)
    return [*table, ["**Geometric mean**", "", *means]]


def latencies(document: Document) -> Table:
    """The replicated Valkey is left out, because its latencies end before the reply to WAIT."""

    def cell(rounds: list[Document]) -> str:
        return " / ".join(f"{median(each[name] for each in rounds):.2f}" for name in ("p50_ms", "p99_ms"))

    cases = by_case(document)
    systems = [name for name in cases["SET"] if name != REPLICATED]
    table = [["Workload", *(SYSTEMS.get(name, name) for name in systems)]]
    for case, title in BASIC_WORKLOADS.items():
        table.append([title, *(cell(cases[case][name]["rounds"]) for name in systems)])
    return table


def by_layout(document: Document) -> dict[str, list[Document]]:
    return {
        title: [row for row in document["results"] if row["layout"] == name]
        for name, title in LAYOUTS.items()
    }


def drawn(document: Document) -> list[Table]:
    table = [["Cluster", "Geometric mean", "Best", "Worst", "Cliffs", "Errors", "Longest wait"]]
    for title, rows in by_layout(document).items():
        found = [row["ratio"] for row in rows]
        counts = (f"{sum(bool(row[name]) for row in rows)} of {len(rows)}" for name in ("is_cliff", "error"))
        figures = (f"{each:.2g}" for each in (geometric_mean(found), max(found), min(found)))
        table.append([title, *figures, *counts, f"{max(row['wait_s'] for row in rows):.1f} s"])
    return [table]


def placement(*documents: Document) -> list[Table]:
    def cell(rows: dict[str, Document]) -> str:
        return f"{short_rate(rows[OWN]['rps'])} ({rows[OWN]['rps'] / rows[LEADER]['rps']:.2f})"

    runs = [by_case(each, "clients_at") for each in documents]
    rows = ([name, *(cell(run[name]) for run in runs)] for name in runs[0])
    return [[["Program", "Three nodes", "With two processes each", "Five nodes that all lead"], *rows]]


def scaling(document: Document) -> Table:
    cases = by_case(document, "size")
    table = [["Load", *next(iter(cases.values()))]]
    for case, rows in cases.items():
        title = case.replace("Plain", "Standard")  # This is the manual's word.
        table.append([title, *(short_rate(row["rps"]) for row in rows.values())])
    return table


def sick_nodes(document: Document) -> list[Table]:
    table = [["Sickness", "At the leader", "At a follower"]]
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
        ["Calls with a ratio under 10", "", *(str(sum(ratio < 10 for ratio in each)) for each in columns)],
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
        "A rare phrase": compared("rare phrase"),
        "The 10 nearest vectors (ratio to plain numpy)": compared("KNN"),
        "Building the index": "{rebuild, seconds:.1f} s",
        "The index's memory per document": "{reported bytes per document:,.0f} B",
        "Another client's longest wait during a build": "{longest wait during the rebuild, ms:.0f} ms",
        "The same during bulk writes": "{longest wait during indexed writes, ms:.0f} ms",
        "The same during vector queries": "{longest wait during KNN, ms:.0f} ms",
    }
    sizes = (f"{int(size):,}" for size in document["results"])
    return [[["Documents", *sizes], *formatted(document, templates)]]


def footprint(document: Document) -> list[Table]:
    templates = {
        "First start": "{first_start_s:.2f} s",
        "Share of a core when idle": "{idle_cores:.1%}",
        "Memory when empty": "{empty_mb:.0f} MB",
        "Memory with the keys": "{full_mb:.0f} MB",
        "Restart after `kill -9`": "{restart_s:.1f} s",
    }
    peer, *engines = document["results"]
    return [[["Per node", peer, *(f"`{engine}`" for engine in engines)], *formatted(document, templates)]]


BY_HEADING: Final[dict[str, Callable[..., list[Table]]]] = {
    PEERS: lambda peers: [ratios(peers)],
    DRAWN: drawn,
    WORKLOADS: lambda everyday, more: [ratios(everyday), ratios(more), latencies(everyday)],
    PROGRAMS: lambda programs: [ratios(programs, "Library")],
    "Clients at every node": placement,
    "Sick nodes": sick_nodes,
    "More nodes": lambda spread, chosen: [scaling(spread), scaling(chosen)],
    LOOPBACK: lambda workloads, programs: [ratios(workloads), ratios(programs, "Library")],
    "Redis without persistence": lambda compared: [ratios(compared)],
    "The cost of each command": commands,
    "Search": search,
    "Memory and startup": footprint,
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


def summary(peers: Document, drawn_loads: Document) -> Table:
    """Return the README's table.  A single client's mean latency is the inverse of its rate."""
    systems = {DEFAULT: "redraft", PEER: "One Valkey", REPLICATED: "Replicated Valkey", Etcd.name: "etcd"}
    cases, table = by_case(peers), [["Load", *systems.values()]]
    for case in ("SET", "GET"):
        rates = (short_rate(cases[case][name]["median_rps"]) for name in systems)
        table.append([f"`{case}`, rate of 50 clients", *rates])
    for case in ("SET", "GET"):
        means = (f"{1000 / cases[f'{case}, one client'][name]['median_rps']:.2f} ms" for name in systems)
        table.append([f"`{case}`, latency of one client", *means])
    # Valkey runs the same loads beside each cluster, whose background work can only slow it down.
    layouts = by_layout(drawn_loads)
    theirs = max(geometric_mean(row["valkey_rps"] for row in rows) for rows in layouts.values())
    for title, rows in layouts.items():
        ours = geometric_mean(row["ratio"] * row["valkey_rps"] for row in rows)  # A failed load counts too.
        rates = (short_rate(ours), short_rate(theirs), "not run", "can't run")
        table.append([f"Drawn loads on {title.lower()}", *rates])
    return table
