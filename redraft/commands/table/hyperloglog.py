"""The command table's rows for the HyperLogLog commands."""

from __future__ import annotations

from functools import partial

from redraft.commands import costs
from redraft.commands.command import Command, make_command
from redraft.commands.hyperloglog import hyperloglog_commands
from redraft.commands.key_specs import range_specs, single_key

_hyperloglog = partial(make_command, group="hyperloglog", cost=costs.PLAIN)

HYPERLOGLOGS: tuple[Command, ...] = (
    _hyperloglog(
        "pfadd", -2, "write denyoom fast", (1, 1, 1), "RW insert",
        since="2.8.9", summary="Adds elements to a HyperLogLog", usage="key [element [element ...]]",
        complexity="O(1) for each element", handler=hyperloglog_commands.pfadd, verbatim=True,
    ),
    _hyperloglog(
        "pfcount", -2, "readonly", (1, -1, 1), "RW access",
        since="2.8.9", summary="Estimates the number of distinct elements of HyperLogLogs",
        usage="key [key ...]", complexity="O(N) where N is the number of keys",
        handler=hyperloglog_commands.pfcount, may_replicate=True, cost=costs.OPENS_SKETCHES,
    ),
    _hyperloglog(
        "pfmerge", -2, "write denyoom", (1, -1, 1),
        key_specs=(single_key(1, "RW access insert"), *range_specs((2, -1, 1), "RO access")),
        since="2.8.9", summary="Merges HyperLogLogs into one", usage="destkey [sourcekey [sourcekey ...]]",
        complexity="O(N) where N is the number of keys", handler=hyperloglog_commands.pfmerge, event=b"pfadd",
        verbatim=True, cost=costs.UNKNOWN,
    ),
)  # fmt: skip
