"""The command table's rows for connection, transaction and server commands, which run locally."""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import partial

from redraft.base.databases import ALL_DATABASES
from redraft.commands import transaction
from redraft.commands.command import WITH_ARGUMENTS, Audit, Command, make_command
from redraft.commands.generic import keyspace_commands

_connection = partial(make_command, group="connection", local=True)
_server = partial(make_command, group="server", local=True)
_manage = partial(_server, since="7.0.0", categories="redraft admin slow dangerous")
_reflect = partial(_server, categories="connection slow", in_scripts=True)
_transaction = partial(make_command, group="transactions", local=True)
_ALWAYS = "loading stale"
_SETUP = "noscript loading stale fast no_auth allow_busy"
_SELF = "noscript loading stale"
_SWITCH = "noscript loading stale fast allow_busy"
_ADMIN = "admin noscript loading stale"
_VARIES = "nondeterministic_output"
_BY_SUBCOMMAND = "Depends on the subcommand"
_SECRET_SETTING = re.compile(rb"pass|auth$|secret|(master|primary)user", re.IGNORECASE)
_BACKUP_START = WITH_ARGUMENTS._replace(once_per_backup=True)


def _name_and_permissions(words: Sequence[bytes]) -> set[int]:
    """Return the positions of ACL SETUSER's loggable arguments.

    Password rules begin with `<`, `>`, `#` or `!`.
    """
    return {at for at, word in enumerate(words) if not word.startswith((b"<", b">", b"#", b"!"))}


def _names_and_plain_values(words: Sequence[bytes]) -> set[int]:
    return {at for at in range(2, len(words)) if at % 2 == 0 or not _SECRET_SETTING.search(words[at - 1])}


def _after_subcommand(words: Sequence[bytes]) -> range:
    return range(2, len(words))


def _secret_values(words: Sequence[bytes]) -> list[int]:
    return [at + 1 for at, word in enumerate(words) if _SECRET_SETTING.search(word)]


def _after_auth(words: Sequence[bytes]) -> list[int]:
    return [at + step for at, word in enumerate(words) if word.lower() == b"auth" for step in (1, 2)]


_ACL = (
    _server("acl|cat", -2, _SELF, since="6.0.0", summary="Lists the categories, or the commands in one",
            usage="[category]"),
    _server("acl|deluser", -3, _ADMIN, since="6.0.0", changes_catalog=True,
            summary="Deletes users and closes their connections, on all nodes",
            usage="username [username ...]", no_multi=True, secrets=_after_subcommand, audit=WITH_ARGUMENTS),
    _server("acl|dryrun", -4, _ADMIN, since="7.0.0", summary="Checks whether a user may run a command",
            usage="username command [arg [arg ...]]", secrets=_after_subcommand, audit=None),
    _server("acl|genpass", -2, _SELF, since="6.0.0", summary="Returns a random password", usage="[bits]"),
    _server("acl|getuser", 3, _ADMIN, since="6.0.0", summary="Returns the rules of a user", complexity="O(N)",
            usage="username", secrets=_after_subcommand, audit=None),
    _server("acl|help", 2, _ALWAYS, since="6.0.0", summary="Lists the ACL subcommands"),
    _server("acl|list", 2, _ADMIN, since="6.0.0", summary="Lists the users with their rules",
            complexity="O(N)", audit=None),
    _server("acl|load", 2, _ADMIN, since="6.0.0", changes_catalog=True,
            summary="Replaces the cluster's users with those in this node's ACL file", complexity="O(N)",
            no_multi=True),
    _server("acl|log", -2, _ADMIN, since="6.0.0",
            summary="Lists the latest failed logins and denied commands", complexity="O(N)",
            usage="[count|RESET]",
            audit=WITH_ARGUMENTS._replace(applies=lambda words: words[-1].lower() == b"reset")),
    _server("acl|save", 2, _ADMIN, since="6.0.0", summary="Writes the users to the nodes' ACL files",
            complexity="O(N)"),
    _server("acl|setuser", -3, _ADMIN, since="6.0.0", changes_catalog=True,
            summary="Creates or changes a user, on all nodes",
            complexity="O(N)", usage="username [rule [rule ...]]", no_multi=True,
            secrets=_after_subcommand, audit=Audit(_name_and_permissions)),
    _server("acl|users", 2, _ADMIN, since="6.0.0", summary="Lists the names of the users", complexity="O(N)",
            audit=None),
    _server("acl|whoami", 2, _SELF, since="6.0.0", summary="Returns the user of the connection",
            runs_early=True),
)  # fmt: skip

_FILTERS = (
    "[ID client-id [client-id ...]] [TYPE <NORMAL|MASTER|PRIMARY|SLAVE|REPLICA|PUBSUB>] [USER username] "
    "[ADDR ip:port] [LADDR ip:port] [NAME name] [FLAGS flags] [LIB-NAME libname] [LIB-VER libver] [DB index] "
    "[CAPA capa] [IP ip]"
)
_FILTERS += re.sub(r"\[(?=[A-Z])", "[NOT-", f" {_FILTERS}")
_FILTERS += " [MAXAGE seconds] [IDLE seconds] [SKIPME <YES|NO>]"

_CLIENT = (
    _connection("client|capa", -3, _SELF + " allow_busy", since="8.0.0", usage="capability [capability ...]",
                summary="Records the client's capabilities; has no other effect"),
    _connection("client|caching", 3, _SELF, since="6.0.0",
                summary="Sets whether the keys of the next command are tracked", usage="YES|NO",
                runs_early=True),
    _connection("client|getredir", 2, _SELF, since="6.0.0",
                summary="Returns the ID of the client that receives invalidations", runs_early=True),
    _connection("client|pause", -3, _ADMIN, since="2.9.50", summary="Pauses the clients",
                usage="timeout [WRITE|ALL]", audit=WITH_ARGUMENTS),
    _connection("client|tracking", -3, _SELF, since="6.0.0",
                summary="Turns tracking for client-side caching on or off",
                usage="ON|OFF [REDIRECT client-id] [PREFIX prefix [PREFIX prefix ...]] [BCAST] [OPTIN] "
                      "[OPTOUT] [NOLOOP]"),
    _connection("client|trackinginfo", 2, _SELF, since="6.2.0",
                summary="Returns the connection's tracking options"),
    _connection("client|unpause", 2, _ADMIN, since="6.2.0", summary="Resumes paused clients"),
    _connection("client|getname", 2, _SELF, since="2.6.9", summary="Returns the name of the connection",
                open_on_sentinel=True, runs_early=True),
    _connection("client|help", 2, _ALWAYS, since="5.0.0", summary="Lists the CLIENT subcommands"),
    _connection("client|id", 2, _SELF, since="5.0.0", summary="Returns the ID of the connection",
                open_on_sentinel=True, runs_early=True),
    _connection("client|info", 2, _SELF, since="6.2.0", summary="Returns information about the connection",
                tips=_VARIES),
    _connection("client|kill", -3, _ADMIN, since="2.4.0", summary="Closes connections", complexity="O(N)",
                usage=f"ip:port|<{_FILTERS}>", audit=WITH_ARGUMENTS),
    _connection("client|list", -2, _ADMIN, since="2.4.0", summary="Lists the open connections",
                complexity="O(N)", usage=_FILTERS, tips=_VARIES, audit=None),
    _connection("client|maint_notifications", -3, _SELF, since="8.0.0",
                summary="Sets whether the client is sent to another node before this one stops",
                usage="ON|OFF [MOVING-ENDPOINT-TYPE type]"),
    _connection("client|no-evict", 3, _ADMIN, since="7.0.0",
                summary="Excludes the connection from client eviction", usage="ON|OFF", audit=None),
    _connection("client|no-touch", 3, _SELF, since="7.2.0",
                summary="Sets whether the connection's commands affect LRU and LFU statistics",
                usage="ON|OFF"),
    _connection("client|reply", 3, _SELF, since="3.2.0", summary="Turns replies to the connection on or off",
                usage="ON|OFF|SKIP", no_multi=True, runs_early=True),
    _connection("client|setinfo", 4, _SELF, since="7.2.0",
                summary="Sets the name or the version of the client library",
                usage="LIB-NAME libname|LIB-VER libver", open_on_sentinel=True),
    _connection("client|setname", 3, _SELF, since="2.6.9", summary="Sets the name of the connection",
                usage="connection-name", open_on_sentinel=True),
    _connection("client|unblock", -3, "admin noscript loading stale", since="5.0.0",
                summary="Unblocks a client that waits in a blocking command",
                usage="client-id [TIMEOUT|ERROR]", audit=WITH_ARGUMENTS),
)  # fmt: skip

_REDRAFT = (
    _manage("redraft|backup-snapshot", 4, _ADMIN, usage="backup group-id",
            summary="Starts a backup snapshot; returns its index and maximum size once it is ready",
            audit=_BACKUP_START),
    _manage("redraft|backup-read", 6, _ADMIN, usage="backup group-id index offset",
            summary="Returns the next part of a backup snapshot; empty at the end", reads_all_keys=True,
            audit=_BACKUP_START, fixed_database=ALL_DATABASES),
    _manage("redraft|backup-files", 5, _ADMIN, usage="backup group-id reads-keys",
            summary="Copies a group's store for a backup; lists its files once they are ready",
            audit=_BACKUP_START),
    _manage("redraft|backup-send", -7, _ADMIN, usage="backup group-id index file url [recipient ...]",
            summary="Uploads a file of a store to a bucket; describes it once it is stored",
            reads_all_keys=True, audit=_BACKUP_START,
            fixed_database=ALL_DATABASES),
    _manage("redraft|backup-check", 7, _ADMIN, usage="backup group-id index url sha256",
            summary="Reads an uploaded file back; returns whether it is intact once that is known",
            audit=None),
    _manage("redraft|backup-log", -6, _ADMIN, usage="backup group-id after-index last-index [index timeline]",
            summary="Returns committed entries of a group", reads_all_keys=True, audit=_BACKUP_START,
            fixed_database=ALL_DATABASES),
    _manage("redraft|backup-instant", -2, _ADMIN, usage="[FROM [group-id index timeline ...]]",
            summary="Returns the log index of every group as of one instant", no_multi=True, audit=None),
    _manage("redraft|backup-news", -2, _ADMIN,
            usage="[STAMP [KNOWS semantics-version]] [FROM [group-id index timeline ...]]",
            summary="Returns a log index for each group that covers all acknowledged writes",
            no_multi=True, audit=None),
    _manage("redraft|backup-end", 3, _ADMIN, usage="backup",
            summary="Releases the snapshots and logs that were kept for a backup", audit=None),
    _manage("redraft|standby", -3, _ADMIN, summary="Shows or changes whether the cluster is a standby",
            usage="STATE | BEGIN owner source [previous-owner] | ATTACH owner | LOADING owner | "
            "AT owner unix-time-ms | RETIRE source [group index ...] | PROMOTE [owner]", no_multi=True,
            audit=Audit(shown=lambda _words: (2,),
                        applies=lambda words: b"".join(words[2:3]).upper()
                        in {b"BEGIN", b"LOADING", b"RETIRE", b"PROMOTE"})),
    _manage("redraft|backup-verified", 3, _ADMIN, usage="unix-time-milliseconds", audit=WITH_ARGUMENTS,
            summary="Records the time of the last verified backup, for INFO and the metrics", no_multi=True),
    _manage("redraft|remove-node", -3, _ADMIN, summary="Removes one or more nodes",
            usage="node-id [node-id ...] [FORCE]", no_multi=True, audit=WITH_ARGUMENTS),
    _manage("redraft|drain-node", -3, _ADMIN,
            summary="Moves all replicas off one or more nodes; they remain members",
            usage="node-id [node-id ...]", no_multi=True, audit=WITH_ARGUMENTS),
    _manage("redraft|undrain-node", -3, _ADMIN,
            summary="Allows drained nodes to hold replicas again",
            usage="node-id [node-id ...]", no_multi=True, audit=WITH_ARGUMENTS),
    _manage("redraft|controller", 2, "loading stale",
            summary="Returns the controller's current, postponed and recent actions as JSON"),
    _manage("redraft|move-group", -4, _ADMIN,
            summary="Sets the nodes that hold a group's replicas, the preferred leader first",
            usage="group-id node-id [node-id ...] [REPLACE]", no_multi=True, audit=WITH_ARGUMENTS),
    _manage("redraft|move-slots", 4, _ADMIN, summary="Migrates slots to another group",
            usage="slot-ranges group-id", no_multi=True, audit=WITH_ARGUMENTS),
    _manage("redraft|cancel-move", 3, _ADMIN, summary="Cancels a slot migration",
            usage="move-id", no_multi=True, audit=WITH_ARGUMENTS),
    _manage("redraft|create-group", -2, _ADMIN, summary="Creates a group without slots",
            usage="[NODES node-id [node-id ...]]", no_multi=True, audit=WITH_ARGUMENTS),
    _manage("redraft|split-group", -3, _ADMIN,
            summary="Moves half of a group's slots, or the given slots, to a new group",
            usage="group-id [SLOTS slot-ranges] [NODES node-id [node-id ...]]", no_multi=True,
            audit=WITH_ARGUMENTS),
    _manage("redraft|merge-groups", 4, _ADMIN,
            summary="Migrates all slots of a group to another group, then drops it",
            usage="from-group-id group-id", no_multi=True, audit=WITH_ARGUMENTS),
    _manage("redraft|resume-group", 5, _ADMIN, usage="group-id entry RETRY|SKIP|ACCEPT-LOSS", no_multi=True,
            summary="Lets a group that is set aside retry an entry, or skip the request that crashes it",
            audit=WITH_ARGUMENTS),
    _manage("redraft|drop-group", 3, _ADMIN, summary="Drops a group that has no slots",
            usage="group-id", no_multi=True, audit=WITH_ARGUMENTS),
    _manage("redraft|upgrade", 3, _ADMIN, usage="HOLD|FINISH", no_multi=True, audit=WITH_ARGUMENTS,
            summary="Postpones the switch to a new release's behavior, or makes it now"),
    _manage("redraft|defrag", -2, _ADMIN, usage="[STATUS]",
            summary="Starts shrinking this node's LMDB files and returns the progress as JSON",
            audit=Audit(applies=lambda words: len(words) == 2)),
    _manage("redraft|recent-log", 2, _ADMIN,
            summary="Returns this node's recent log messages, without user data", audit=None),
    _manage("redraft|stopping", 3, _ADMIN, usage="ANNOUNCE|RESERVE", no_multi=True,
            summary="Announces or reserves this node's stop, and returns whether that is safe, as JSON",
            audit=WITH_ARGUMENTS._replace(applies=lambda words: words[-1].lower() != b"announce")),
    _manage("redraft|suggest-ip", -4, _ADMIN, usage="node-id ip [node-id ip ...]", audit=None,
            summary="Makes this node look for others at IP addresses that DNS doesn't have yet"),
    _manage("redraft|digest", -2, "write admin noscript", usage="[group-id [group-id ...]]",
            summary="Makes every replica compute a digest of its state, for REDRAFT STATUS",
            handler=keyspace_commands.digest, no_multi=True, audit=WITH_ARGUMENTS),
    _manage("redraft|help", 2, _ALWAYS, summary="Lists the REDRAFT subcommands"),
    _manage("redraft|overview", 2, "noscript loading stale skip_slowlog",
            summary="Returns load, latency and hot slots of the whole cluster, as JSON"),
    _manage("redraft|status", -2, "loading stale", usage="[OWN|CHECK <CLUSTER|NODE|SAFE-TO-STOP>]",
            summary="Returns the state of nodes and groups, or the result of a health check, as JSON"),
)  # fmt: skip

_COMMAND = (
    _reflect("command|count", 2, _ALWAYS, since="2.8.13", summary="Returns the number of commands"),
    _reflect("command|docs", -2, _ALWAYS, since="7.0.0", summary="Returns documentation of commands",
             complexity="O(N)", usage="[command-name [command-name ...]]",
             tips="nondeterministic_output_order"),
    _reflect("command|getkeys", -4, _ALWAYS, since="2.8.13", summary="Returns the keys of a request",
             complexity="O(N)", usage="command [arg [arg ...]]"),
    _reflect("command|getkeysandflags", -4, _ALWAYS, since="7.0.0",
             summary="Returns the keys of a request and how it uses them", complexity="O(N)",
             usage="command [arg [arg ...]]"),
    _reflect("command|help", 2, _ALWAYS, since="5.0.0", summary="Lists the COMMAND subcommands"),
    _reflect("command|info", -2, _ALWAYS, since="2.8.13", summary="Returns details of the given commands",
             complexity="O(N)", usage="[command-name [command-name ...]]",
             tips="nondeterministic_output_order"),
    _reflect("command|list", -2, _ALWAYS, since="7.0.0", summary="Returns the names of the commands",
             complexity="O(N)", usage="[FILTERBY <MODULE module-name|ACLCAT category|PATTERN pattern>]",
             tips="nondeterministic_output_order"),
)  # fmt: skip

_CONFIG = (
    _server("config|get", -3, _ADMIN, since="2.0.0", summary="Returns the values of settings",
            complexity="O(N)", usage="parameter [parameter ...]", audit=None),
    _server("config|help", 2, _ALWAYS, since="5.0.0", summary="Lists the CONFIG subcommands"),
    _server("config|resetstat", 2, _ADMIN, since="2.0.0", summary="Resets the counters that INFO reports"),
    _server("config|rewrite", 2, _ADMIN, since="2.8.0",
            summary="Writes the current settings to the configuration files"),
    _server("config|set", -4, _ADMIN, since="2.0.0", summary="Changes settings", complexity="O(N)",
            usage="parameter value [parameter value ...]",
            tips="request_policy:all_nodes response_policy:all_succeeded", secrets=_secret_values,
            audit=Audit(_names_and_plain_values)),
)  # fmt: skip

LOCAL: tuple[Command, ...] = (
    _connection("auth", -2, _SETUP, since="1.0.0", summary="Logs in as a user",
                usage="[username] password", complexity="O(N)", logs_in=True, on_sentinel=True,
                secrets=lambda words: range(1, len(words))),
    _connection("client", -2, since="2.4.0", summary="Manages client connections", complexity=_BY_SUBCOMMAND,
                subcommands=_CLIENT, on_sentinel=True),
    _connection("echo", 2, "loading stale fast", since="1.0.0", summary="Returns the given message",
                usage="message", in_scripts=True, runs_early=True),
    _connection("hello", -1, _SETUP, since="6.0.0",
                summary="Selects the protocol version; can authenticate and name the connection",
                usage="[protover [AUTH username password] [SETNAME clientname]]", logs_in=True,
                on_sentinel=True, secrets=_after_auth),
    _connection("ping", -1, "fast", since="1.0.0", summary="Returns PONG or the given message",
                usage="[message]", tips="request_policy:all_shards response_policy:all_succeeded",
                in_scripts=True, runs_early=True, while_subscribed=True, on_sentinel=True,
                open_on_sentinel=True),
    _connection("quit", -1, _SETUP, since="1.0.0", summary="Closes the connection", never_queued=True,
                while_subscribed=True, on_sentinel=True),
    _connection("reset", 1, _SETUP, since="6.2.0", summary="Resets the state of the connection",
                never_queued=True, while_subscribed=True, on_sentinel=True),
    _connection("select", 2, "loading stale fast", since="1.0.0",
                summary="Selects a database", usage="index", databases=lambda _words: (1,), in_scripts=True,
                runs_early=True),
    _server("acl", -2, since="6.0.0", summary="Manages users and their permissions",
            complexity=_BY_SUBCOMMAND, subcommands=_ACL),
    _reflect("command", -1, _ALWAYS, since="2.8.13", summary="Returns details of all commands",
             complexity="O(N)", tips="nondeterministic_output_order", subcommands=_COMMAND, runs_early=True,
             on_sentinel=True),
    _server("config", -2, since="2.0.0", summary="Reads and changes the server's settings",
            complexity=_BY_SUBCOMMAND, subcommands=_CONFIG),
    _server("debug", -2, _ADMIN, since="1.0.0", summary="Provides tools for testing clients and failovers",
            complexity=_BY_SUBCOMMAND, audit=Audit(lambda _words: (1,)), fixed_database=ALL_DATABASES),
    _server("info", -1, _ALWAYS, since="1.0.0", summary="Returns information and statistics about the server",
            usage="[section [section ...]]",
            tips="nondeterministic_output request_policy:all_shards response_policy:special",
            categories="slow dangerous", in_scripts=True),
    _server("lolwut", -1, "readonly fast", since="5.0.0", summary="Returns the logo and the version",
            usage="[VERSION version]", in_scripts=True, runs_early=True),
    _server("redraft", -2, "loading stale", since="7.0.0",
            summary="Manages the nodes, groups and slots of redraft", complexity=_BY_SUBCOMMAND,
            subcommands=_REDRAFT),
    _server("time", 1, "loading stale fast", since="2.6.0", summary="Returns the server's time",
            tips=_VARIES, in_scripts=True, runs_early=True),
    _transaction("discard", 1, _SWITCH, since="2.0.0",
                 summary="Discards the queued commands of a transaction", complexity="O(N)",
                 never_queued=True, runs_early=True),
    _transaction("exec", 1, "noscript loading stale skip_slowlog", since="1.2.0",
                 summary="Executes the queued commands of a transaction", complexity="O(N)", runs_early=True),
    _transaction("multi", 1, _SWITCH, since="1.2.0",
                 summary="Starts a transaction: later commands are queued", never_queued=True,
                 runs_early=True),
    _transaction("unwatch", 1, _SWITCH, since="2.2.0", summary="Forgets all watched keys", runs_early=True),
    _transaction("watch", -2, _SWITCH, (1, -1, 1), "RO", since="2.2.0",
                 summary="Watches keys: the next EXEC has no effect if one of them has changed",
                 complexity="O(N)", usage="key [key ...]", handler=transaction.watch, never_queued=True),
)  # fmt: skip
