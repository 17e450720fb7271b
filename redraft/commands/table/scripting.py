"""The command table's rows for scripts and functions, which a node executes rather than a group."""

from __future__ import annotations

from functools import partial

from redraft.commands import semantics
from redraft.commands.command import WITH_ARGUMENTS, Audit, Command, make_command
from redraft.commands.key_specs import counted_keys

_scripting = partial(make_command, group="scripting", local=True, semantics=semantics.RELEASE_0_2)
_function = partial(_scripting, since="7.0.0")
_RUN = "noscript stale skip_monitor no_mandatory_keys movablekeys"
_run = partial(_scripting, arity=-3, complexity="Depends on the script")
_read_write = partial(_run, flags=_RUN, key_specs=(counted_keys(2, "RW access update"),))
_read_only = partial(
    _run, flags=f"readonly {_RUN}", key_specs=(counted_keys(2, "RO access"),), since="7.0.0",
    categories="scripting slow",  # The ACL rule +@read must not allow scripts.
)  # fmt: skip
_ARGUMENTS = "numkeys [key [key ...]] [arg [arg ...]]"
_BY_SOURCE = {"program_by": "source", "usage": f"script {_ARGUMENTS}"}
_BY_DIGEST = {"program_by": "digest", "usage": f"sha1 {_ARGUMENTS}"}
_BY_FUNCTION = {"program_by": "function", "usage": f"function {_ARGUMENTS}"}
_ALL_NODES = "request_policy:all_nodes response_policy:all_succeeded"
_ALL_SHARDS = "request_policy:all_shards response_policy:all_succeeded"
_ANY_SHARD = "request_policy:all_shards response_policy:one_succeeded"

_SCRIPT = (
    _scripting("script|exists", -3, "noscript", since="2.6.0", summary="Checks whether scripts are stored",
               complexity="O(N)", usage="sha1 [sha1 ...]",
               tips="request_policy:all_shards response_policy:agg_logical_and"),
    _scripting("script|flush", -2, "noscript", since="2.6.0", summary="Deletes all scripts of the cluster",
               changes_catalog=True,
               usage="[ASYNC|SYNC]", tips=_ALL_NODES, audit=WITH_ARGUMENTS),
    _scripting("script|help", 2, "loading stale", since="5.0.0", summary="Lists the SCRIPT subcommands"),
    _scripting("script|kill", 2, "noscript allow_busy", since="2.6.0",
               summary="Stops a running script and discards its writes", tips=_ANY_SHARD,
               audit=Audit()),
    _scripting("script|load", 3, "noscript stale", since="2.6.0", summary="Stores a script in the cluster",
               complexity="O(N)", usage="script", tips=_ALL_NODES, audit=Audit()),
    _scripting("script|show", 3, "noscript stale", since="8.0.0", usage="sha1",
               summary="Returns the source of a stored script"),
)  # fmt: skip

_FUNCTION = (
    _function("function|delete", 3, "write noscript", summary="Deletes a library", usage="library-name",
              tips=_ALL_SHARDS, no_multi=True, audit=WITH_ARGUMENTS),
    _function("function|dump", 2, "noscript", summary="Returns all libraries, serialized", complexity="O(N)"),
    _function("function|flush", -2, "write noscript", summary="Deletes all libraries", complexity="O(N)",
              usage="[ASYNC|SYNC]", tips=_ALL_SHARDS, no_multi=True, audit=WITH_ARGUMENTS),
    _function("function|help", 2, "loading stale", summary="Lists the FUNCTION subcommands"),
    _function("function|kill", 2, "noscript allow_busy",
              summary="Stops a running function and discards its writes", tips=_ANY_SHARD,
              audit=Audit()),
    _function("function|list", -2, "noscript", summary="Lists the libraries and their functions",
              complexity="O(N)", usage="[LIBRARYNAME library-name-pattern] [WITHCODE]",
              tips="nondeterministic_output_order"),
    _function("function|load", -3, "write denyoom noscript", summary="Stores a library in the cluster",
              usage="[REPLACE] function-code", tips=_ALL_SHARDS, no_multi=True, audit=Audit()),
    _function("function|restore", -3, "write denyoom noscript",
              summary="Restores libraries from a FUNCTION DUMP payload",
              complexity="O(N)", usage="serialized-value [FLUSH|APPEND|REPLACE]", tips=_ALL_SHARDS,
              no_multi=True, audit=Audit(lambda _words: (3,))),
    _function("function|stats", 2, "noscript allow_busy",
              summary="Returns the running function and the number of libraries",
              tips="nondeterministic_output request_policy:all_shards response_policy:special"),
)  # fmt: skip

SCRIPT_CALLS: tuple[Command, ...] = (
    _read_write("eval", since="2.6.0", summary="Runs a Lua script", **_BY_SOURCE),
    _read_only("eval_ro", summary="Runs a Lua script that only reads", **_BY_SOURCE),
    _read_write("evalsha", since="2.6.0", summary="Runs a stored script", **_BY_DIGEST),
    _read_only("evalsha_ro", summary="Runs a stored script that only reads", **_BY_DIGEST),
    _read_write("fcall", since="7.0.0", summary="Runs a function", **_BY_FUNCTION),
    _read_only("fcall_ro", summary="Runs a function that only reads", **_BY_FUNCTION),
)

SCRIPTING: tuple[Command, ...] = (
    *SCRIPT_CALLS,
    _scripting("script", -2, since="2.6.0", summary="Manages stored scripts",
               complexity="Depends on the subcommand", subcommands=_SCRIPT),
    _function("function", -2, summary="Manages function libraries",
              complexity="Depends on the subcommand", subcommands=_FUNCTION),
)  # fmt: skip
