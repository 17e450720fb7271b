"""The stream data type and its rows of the command table."""

from __future__ import annotations

from functools import partial

from redraft.commands import costs
from redraft.commands.command import ONE_KEY, Blocking, make_command
from redraft.commands.data_type import DataType
from redraft.commands.semantics import RELEASE_0_3
from redraft.commands.streams import (
    consumer_group_commands,
    delete_commands,
    idempotence,
    pending_entries,
    read_request,
    stream_commands,
    stream_edits,
    stream_payload,
    xinfo_commands,
)
from redraft.storage.engine.value_record import STREAM

_stream = partial(make_command, group="stream", cost=costs.PLAIN, since="5.0.0")
_newer = partial(_stream, semantics=RELEASE_0_3)
_SECOND = (2, 2, 1)
_TRIM = "<MAXLEN|MINID> [=|~] threshold [LIMIT count]"
_RULE = "[KEEPREF|DELREF|ACKED]"
_IDS = "IDS numids id [id ...]"
_BY_IDS = "O(N) where N is the number of IDs given"
_BY_REPLY = "O(N) where N is the number of entries returned"
_BY_DELETED = "O(N) where N is the number of entries deleted, or kept by ACKED"


_XGROUP = (
    _stream(
        "xgroup|create", -5, "write denyoom", _SECOND, "RW insert",
        summary="Creates a consumer group", usage="key group <id|$> [MKSTREAM] [ENTRIESREAD entries-read]",
        handler=consumer_group_commands.xgroup_create, verbatim=True,
    ),
    _stream(
        "xgroup|createconsumer", 5, "write denyoom", _SECOND, "RW insert",
        since="6.2.0", summary="Creates a consumer in a consumer group", usage="key group consumer",
        handler=consumer_group_commands.xgroup_createconsumer, event=b"",
    ),
    _stream(
        "xgroup|delconsumer", 5, "write", _SECOND, "RW delete",
        summary="Deletes a consumer and its pending entries", usage="key group consumer",
        complexity="O(N) where N is the number of entries pending for the consumer",
        handler=consumer_group_commands.xgroup_delconsumer, verbatim=True,
    ),
    _stream(
        "xgroup|destroy", 4, "write", _SECOND, "RW delete",
        summary="Deletes a consumer group", usage="key group",
        complexity="O(N) where N is the number of entries pending in the group",
        handler=consumer_group_commands.xgroup_destroy, verbatim=True,
    ),
    _stream("xgroup|help", 2, "loading stale", summary="Lists the XGROUP subcommands",
            handler=consumer_group_commands.xgroup_help),
    _stream(
        "xgroup|setid", -5, "write", _SECOND, "RW update",
        summary="Sets the ID after which a consumer group continues",
        usage="key group <id|$> [ENTRIESREAD entries-read]", handler=consumer_group_commands.xgroup_setid,
        verbatim=True, rewrites=True,
    ),
)  # fmt: skip

_XINFO = (
    _stream(
        "xinfo|consumers", 4, "readonly", _SECOND, "RO access",
        summary="Lists the consumers of a consumer group", usage="key group",
        complexity="O(N) where N is the number of them", tips="nondeterministic_output",
        handler=xinfo_commands.xinfo_consumers,
    ),
    _stream(
        "xinfo|groups", 3, "readonly", _SECOND, "RO access",
        summary="Lists the consumer groups of a stream", usage="key",
        complexity="O(N) where N is the number of them", handler=xinfo_commands.xinfo_groups,
    ),
    _stream("xinfo|help", 2, "loading stale", summary="Lists the XINFO subcommands",
            handler=xinfo_commands.xinfo_help),
    _stream(
        "xinfo|stream", -3, "readonly", _SECOND, "RO access",
        summary="Returns information about a stream", usage="key [FULL [COUNT count]]",
        handler=xinfo_commands.xinfo_stream,
    ),
)  # fmt: skip

_COMMANDS = (
    _stream(
        "xadd", -5, "write denyoom fast", ONE_KEY, "RW update",
        summary="Appends an entry to a stream",
        usage=f"key [NOMKSTREAM] {_RULE} [IDMPAUTO pid|IDMP pid iid] [{_TRIM}] <*|id> <field value> "
        "[field value ...]",
        complexity="O(1), plus O(N) for trimming where N is the number of entries deleted, or kept by ACKED",
        tips="nondeterministic_output", handler=stream_commands.xadd, only_adds=True,
        rewrite=stream_edits.exact_xadd, event=stream_commands.xadd_events,
    ),
    _stream(
        "xlen", 2, "readonly fast", ONE_KEY, "RO",
        summary="Returns the number of entries of a stream", usage="key", handler=stream_commands.xlen,
    ),
    _stream(
        "xrange", -4, "readonly", ONE_KEY, "RO access",
        summary="Returns the entries in a range of IDs", usage="key start end [COUNT count]",
        complexity=_BY_REPLY, handler=stream_commands.xrange,
    ),
    _stream(
        "xrevrange", -4, "readonly", ONE_KEY, "RO access",
        summary="Returns the entries in a range of IDs, newest first", usage="key end start [COUNT count]",
        complexity=_BY_REPLY, handler=stream_commands.xrevrange,
    ),
    _stream(
        "xdel", -3, "write fast", ONE_KEY, "RW delete",
        summary="Deletes entries of a stream", usage="key id [id ...]", complexity=_BY_IDS,
        handler=delete_commands.xdel, verbatim=True, deletes_by_id=True,
    ),
    _newer(
        "xdelex", -5, "write fast", ONE_KEY, "RW delete",
        since="8.2.0", summary="Deletes stream entries, with options for consumer groups' references",
        usage=f"key {_RULE} {_IDS}", complexity=_BY_IDS, handler=delete_commands.xdelex, deletes_by_id=True,
    ),
    _newer(
        "xackdel", -6, "write fast", ONE_KEY, "RW update delete",
        since="8.2.0", summary="Acknowledges entries for a consumer group, and deletes them",
        usage=f"key group {_RULE} {_IDS}", complexity=_BY_IDS, handler=delete_commands.xackdel,
        deletes_by_id=True,
    ),
    _newer(
        "xnack", -7, "write fast", ONE_KEY, "RW update",
        since="8.8.0", summary="Releases pending entries so that any consumer can claim them",
        usage=f"key group <SILENT|FAIL|FATAL> {_IDS} [RETRYCOUNT count] [FORCE]", complexity=_BY_IDS,
        handler=pending_entries.xnack, rewrites=True,
    ),
    _newer(
        "xcfgset", -2, "write fast", ONE_KEY, "RW update",
        since="8.6.0", summary="Configures how a stream detects duplicate messages",
        usage="key [IDMP-DURATION duration] [IDMP-MAXSIZE maxsize]",
        complexity="O(N) where N is the number of messages that it forgets", handler=idempotence.xcfgset,
        rewrites=True,
    ),
    _newer(
        "xidmprecord", 5, "write denyoom fast", ONE_KEY, "RW update",
        since="8.6.2", summary="Records an entry as a producer's message, to detect duplicates",
        usage="key pid iid stream-id", handler=idempotence.xidmprecord,
    ),
    _stream(
        "xtrim", -4, "write", ONE_KEY, "RW delete", trims=True,
        summary="Deletes the oldest entries of a stream", usage=f"key {_TRIM} {_RULE}",
        complexity=_BY_DELETED, tips="nondeterministic_output", handler=stream_commands.xtrim,
    ),
    _stream(
        "xsetid", -3, "write denyoom fast", ONE_KEY, "RW update",
        summary="Sets the last ID of a stream",
        usage="key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]",
        handler=stream_commands.xsetid, verbatim=True,
    ),
    _stream(
        "xack", -4, "write fast", ONE_KEY, "RW update",
        summary="Acknowledges entries that a consumer group has delivered", usage="key group id [id ...]",
        complexity=_BY_IDS, handler=consumer_group_commands.xack, only_adds=True, verbatim=True,
    ),
    _stream(
        "xpending", -3, "readonly", ONE_KEY, "RO access", shows_time=True,
        summary="Returns the pending entries of a consumer group: delivered but not acknowledged",
        usage="key group [[IDLE min-idle-time] start end count [consumer]]", complexity=_BY_REPLY,
        tips="nondeterministic_output", handler=pending_entries.xpending, cost=costs.SEARCHES,
    ),
    _stream(
        "xclaim", -6, "write fast", ONE_KEY, "RW update",
        summary="Transfers the given pending entries to a consumer",
        usage="key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-milliseconds] "
        "[RETRYCOUNT count] [FORCE] [JUSTID] [LASTID lastid]", complexity=_BY_IDS,
        tips="nondeterministic_output", handler=pending_entries.xclaim, cost=costs.REPEATS,
        returns_values=True, rewrites=True,
    ),
    _stream(
        "xautoclaim", -6, "write fast", ONE_KEY, "RW delete",
        since="6.2.0",
        summary="Transfers pending entries that have been idle for a minimum time to a consumer",
        usage="key group consumer min-idle-time start [COUNT count] [JUSTID]",
        complexity="O(1) if COUNT is small", tips="nondeterministic_output",
        handler=pending_entries.xautoclaim, cost=costs.SEARCHES, returns_values=True, rewrites=True,
    ),
    _stream(
        "xread", -4, "readonly blocking movablekeys", key_specs=(read_request.XREAD_KEYS,),
        summary="Returns the entries of streams after the given IDs; can block",
        usage="[COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]", complexity=_BY_REPLY,
        handler=stream_commands.xread, blocks=Blocking(STREAM, timeout_at=None),
    ),
    _stream(
        "xreadgroup", -7, "write blocking movablekeys", key_specs=(read_request.XREADGROUP_KEYS,),
        summary="Returns new or pending entries of streams for a consumer; can block",
        usage="GROUP group consumer [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time] [NOACK] "
        "STREAMS key [key ...] id [id ...]", complexity=_BY_REPLY, handler=consumer_group_commands.xreadgroup,
        blocks=Blocking(STREAM, timeout_at=None),
        cost=costs.REPEATS, rewrites=True,
    ),
    _stream("xgroup", -2, summary="Manages consumer groups", complexity="By subcommand", subcommands=_XGROUP),
    _stream("xinfo", -2, summary="Describes streams and their consumer groups", complexity="By subcommand",
            shows_time=True, subcommands=_XINFO),
)  # fmt: skip

STREAMS = DataType(
    name=b"stream", title="Streams", letters=(STREAM,), commands=_COMMANDS, encoding=lambda _body: b"stream",
    event_class="t", events=b"xadd xtrim xdel xsetid xgroup-create xgroup-setid xgroup-destroy "
    b"xgroup-createconsumer xgroup-delconsumer", edits=stream_edits.edits,
    dump=stream_payload.write, parse=stream_payload.read, rdb_types=stream_payload.TYPES,
    newer_rdb_types=stream_payload.NEWER_TYPES, parse_part=stream_payload.read_part,
)  # fmt: skip
