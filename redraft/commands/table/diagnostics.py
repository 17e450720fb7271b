"""The command table's rows for the commands that monitor, save and stop a node."""

from __future__ import annotations

from functools import partial

from redraft.base.databases import ALL_DATABASES
from redraft.commands.command import WITH_ARGUMENTS, Command, make_command

_server = partial(make_command, group="server", local=True)
_generic = partial(make_command, group="generic", local=True)

_ALWAYS = "loading stale"
_ADMIN = "admin noscript loading stale"
_SAVING = "admin noscript no_async_loading"
_EACH_NODE = "nondeterministic_output request_policy:all_nodes response_policy:special"
_BY_SUBCOMMAND = "Depends on the subcommand"

_commandlog = partial(_server, since="8.1.0")
_TYPE = "<SLOW|LARGE-REQUEST|LARGE-REPLY>"

_COMMANDLOG = (
    _commandlog("commandlog|get", 4, "admin loading stale",
                summary="Returns the newest entries of a command log",
                complexity="O(N)", usage=f"count {_TYPE}",
                tips="request_policy:all_nodes nondeterministic_output", audit=None),
    _commandlog("commandlog|help", 2, _ALWAYS, summary="Lists the COMMANDLOG subcommands"),
    _commandlog("commandlog|len", 3, "admin loading stale",
                summary="Returns the number of entries in a command log",
                usage=_TYPE,
                tips="request_policy:all_nodes response_policy:agg_sum nondeterministic_output", audit=None),
    _commandlog("commandlog|reset", 3, "admin loading stale",
                summary="Clears a command log", complexity="O(N)",
                usage=_TYPE, tips="request_policy:all_nodes response_policy:all_succeeded",
                audit=WITH_ARGUMENTS),
)  # fmt: skip

_LATENCY = (
    _server("latency|doctor", 2, _ADMIN, since="2.8.13",
            summary="Returns a report on latency spikes", tips=_EACH_NODE, audit=None),
    _server("latency|graph", 3, _ADMIN, since="2.8.13",
            summary="Returns a latency graph for an event", usage="event",
            tips=_EACH_NODE, audit=None),
    _server("latency|help", 2, _ALWAYS, since="2.8.13", summary="Lists the LATENCY subcommands"),
    _server("latency|histogram", -2, _ADMIN, since="7.0.0", summary="Returns latency histograms for commands",
            usage="[command [command ...]]", tips=_EACH_NODE, audit=None),
    _server("latency|history", 3, _ADMIN, since="2.8.13", summary="Returns the latency samples of an event",
            usage="event", tips=_EACH_NODE, audit=None),
    _server("latency|latest", 2, _ADMIN, since="2.8.13",
            summary="Returns the latest latency sample of each event",
            tips=_EACH_NODE, audit=None),
    _server("latency|reset", -2, _ADMIN, since="2.8.13", summary="Deletes the latency samples of events",
            usage="[event [event ...]]", tips="request_policy:all_nodes response_policy:agg_sum",
            audit=WITH_ARGUMENTS),
)  # fmt: skip

_MODULE = (
    _server("module|help", 2, _ALWAYS, since="5.0.0", summary="Lists the MODULE subcommands"),
    _server("module|list", 2, "admin noscript", since="4.0.0", summary="Lists the built-in modules",
            tips="nondeterministic_output_order", audit=None),
)  # fmt: skip

_SLOWLOG = (
    _server("slowlog|get", -2, "admin loading stale", since="2.2.12",
            summary="Returns the newest entries of the slow log",
            usage="[count]", tips="request_policy:all_nodes nondeterministic_output", audit=None),
    _server("slowlog|help", 2, _ALWAYS, since="6.2.0", summary="Lists the SLOWLOG subcommands"),
    _server("slowlog|len", 2, "admin loading stale", since="2.2.12",
            summary="Returns the number of entries in the slow log",
            tips="request_policy:all_nodes response_policy:agg_sum nondeterministic_output", audit=None),
    _server("slowlog|reset", 2, "admin loading stale", since="2.2.12", summary="Clears the slow log",
            tips="request_policy:all_nodes response_policy:all_succeeded"),
)  # fmt: skip

DIAGNOSTIC: tuple[Command, ...] = (
    _server("bgrewriteaof", 1, _SAVING, since="1.0.0", summary="Does the same as BGSAVE"),
    _server("bgsave", -1, _SAVING, since="1.0.0",
            summary="Takes snapshots of the replicas in the background",
            usage="[SCHEDULE|CANCEL]", audit=WITH_ARGUMENTS),
    _commandlog("commandlog", -2, summary="Shows commands that were slow or large, or had a large reply",
                complexity=_BY_SUBCOMMAND, subcommands=_COMMANDLOG),
    _server("lastsave", 1, "loading stale fast", since="1.0.0", tips="nondeterministic_output",
            summary="Returns when the nodes last finished a SAVE or BGSAVE, or started",
            categories="admin fast dangerous"),
    _server("latency", -2, since="2.8.13", summary="Reports latency spikes", complexity=_BY_SUBCOMMAND,
            subcommands=_LATENCY),
    _server("module", -2, since="4.0.0", summary="Describes the built-in modules", complexity=_BY_SUBCOMMAND,
            subcommands=_MODULE),
    _server("monitor", 1, _ADMIN, since="1.0.0", summary="Shows the commands of the clients",
            fixed_database=ALL_DATABASES),
    _server("psync", -3, _SAVING + " no_multi", since="2.8.0", usage="replicationid offset",
            summary="Starts replication to a Redis replica; always a full resync",
            fixed_database=ALL_DATABASES),
    _server("replconf", -1, _ADMIN + " allow_busy", since="3.0.0", summary="Sets the options of SYNC",
            audit=None),
    _server("role", 1, "noscript loading stale fast", since="2.8.12", summary="Returns the role of the port",
            categories="admin fast dangerous"),
    _server("save", 1, _SAVING + " no_multi", since="1.0.0",
            summary="Takes snapshots of the replicas"),
    _server("shutdown", -1, _ADMIN + " no_multi allow_busy", since="1.0.0", summary="Stops this node",
            usage="[NOSAVE|SAVE] [NOW] [FORCE] [SAFE] [FAILOVER] [ABORT]", audit=WITH_ARGUMENTS),
    _server("slowlog", -2, since="2.2.12", summary="Shows slow commands", complexity=_BY_SUBCOMMAND,
            subcommands=_SLOWLOG),
    _server("sync", 1, _SAVING + " no_multi", since="1.0.0", summary="Starts replication to a Redis replica",
            fixed_database=ALL_DATABASES),
    _generic("wait", 3, since="3.0.0", summary="Waits until replicas have all earlier writes",
             usage="numreplicas timeout", tips="request_policy:all_shards response_policy:agg_min",
             categories="connection slow", in_scripts=True),
    _generic("waitaof", 4, since="7.2.0",
             summary="Waits until replicas have all earlier writes on disk",
             usage="numlocal numreplicas timeout", tips="request_policy:all_shards response_policy:agg_min",
             categories="connection slow", in_scripts=True),
)  # fmt: skip
