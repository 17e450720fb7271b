"""The sorted set data type and its rows of the command table."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from itertools import takewhile

from redraft.base.changes import KeyEvent
from redraft.commands import costs
from redraft.commands.arguments import multi_pop
from redraft.commands.command import ALL_BUT_LAST, FIRST, LAST, ONE_KEY, Blocking, make_command
from redraft.commands.data_type import DataType
from redraft.commands.key_specs import counted_keys, single_key
from redraft.commands.sorted_sets import (
    range_commands,
    sorted_set,
    sorted_set_commands,
    sorted_set_operations,
    sorted_set_payload,
)
from redraft.commands.sorted_sets.range_commands import RangeType
from redraft.storage.engine.value_record import PACKED_ZSET, ZSET

_sorted = partial(make_command, group="sorted-set", cost=costs.PLAIN)
_COUNTED = (counted_keys(1, "RO access"),)
_STORED = (single_key(1, "OW update"), counted_keys(2, "RO access"))
_WEIGHED = "[WEIGHTS <weight [weight ...]>] [AGGREGATE <SUM|MIN|MAX|COUNT>]"
_ZADD_OPTIONS = frozenset((b"nx", b"xx", b"gt", b"lt", b"ch", b"incr"))
_RANGE = "O(log(N)+M) where M is the number of members in the range"
_COMBINED = "O(N)+O(M*log(M)) where N is the total size of the sets, M that of the result"


def _zadd_events(words: Sequence[bytes], keys: Iterable[bytes]) -> list[KeyEvent]:
    options = takewhile(_ZADD_OPTIONS.__contains__, map(bytes.lower, words[2:]))
    event = b"zincr" if b"incr" in options else b"zadd"
    return [(event, key) for key in keys]


def _pop_of(words: Sequence[bytes]) -> bytes:
    """Return `zpopmin` or `zpopmax` for a ZMPOP request, whose MIN or MAX is last or just before COUNT."""
    return b"zpop" + words[-3 if words[-1].isdigit() else -1].lower()


_pop_many = partial(
    _sorted,
    event=lambda words, keys: [(_pop_of(words), key) for key in keys],
    rewrite=lambda done: [_pop_of(done.words).upper(), done.name, b"%d" % len(done.reply[1])],
)
_blocking_pop = partial(_sorted, blocks=Blocking(ZSET), rewrite=lambda done: [done.words[0][1:], done.name])


_COMMANDS = (
    _sorted(
        "zadd", -4, "write denyoom fast", ONE_KEY, "RW update",
        since="1.2.0", summary="Adds members to a sorted set or updates their scores",
        usage="key [NX|XX] [GT|LT] [CH] [INCR] score member [score member ...]",
        complexity="O(log(N)) for each member", handler=sorted_set_commands.zadd, members=slice(None, 2, -2),
        only_adds=True, adds_at=(FIRST, LAST), rewrite=sorted_set.unless_negative_zero, event=_zadd_events,
    ),
    _sorted(
        "zincrby", 4, "write denyoom fast", ONE_KEY, "RW access update",
        since="1.2.0", summary="Increments the score of a member of a sorted set",
        usage="key increment member", complexity="O(log(N))", handler=sorted_set_commands.zincrby,
        event=b"zincr", rewrite=sorted_set.unless_negative_zero,
    ),
    _sorted(
        "zrem", -3, "write fast", ONE_KEY, "RW delete",
        since="1.2.0", summary="Removes members from a sorted set", usage="key member [member ...]",
        complexity="O(log(N)) for each member", handler=sorted_set_commands.zrem, members=slice(2, None),
        verbatim=True,
    ),
    _sorted(
        "zcard", 2, "readonly fast", ONE_KEY, "RO",
        since="1.2.0", summary="Returns the number of members of a sorted set", usage="key",
        handler=sorted_set_commands.zcard,
    ),
    _sorted(
        "zscore", 3, "readonly fast", ONE_KEY, "RO access",
        since="1.2.0", summary="Returns the score of a member of a sorted set", usage="key member",
        handler=sorted_set_commands.zscore,
    ),
    _sorted(
        "zmscore", -3, "readonly fast", ONE_KEY, "RO access",
        since="6.2.0", summary="Returns the scores of several members of a sorted set",
        usage="key member [member ...]", complexity="O(N) where N is the number of members given",
        handler=sorted_set_commands.zmscore,
    ),
    _sorted(
        "zrank", -3, "readonly fast", ONE_KEY, "RO access",
        since="2.0.0", summary="Returns the rank of a member, in ascending order of scores",
        usage="key member [WITHSCORE]", complexity="O(log(N))",
        handler=partial(sorted_set_commands.zrank, reverse=False),
    ),
    _sorted(
        "zrevrank", -3, "readonly fast", ONE_KEY, "RO access",
        since="2.0.0", summary="Returns the rank of a member, in descending order of scores",
        usage="key member [WITHSCORE]", complexity="O(log(N))",
        handler=partial(sorted_set_commands.zrank, reverse=True),
    ),
    _sorted(
        "zpopmin", -2, "write fast", ONE_KEY, "RW access delete",
        since="5.0.0", summary="Removes and returns the lowest-scored members of a sorted set",
        usage="key [count]", complexity="O(log(N)) for each member",
        handler=partial(sorted_set_commands.zpop, reverse=False),
        verbatim=True, returns_values=True,
    ),
    _sorted(
        "zpopmax", -2, "write fast", ONE_KEY, "RW access delete",
        since="5.0.0", summary="Removes and returns the highest-scored members of a sorted set",
        usage="key [count]", complexity="O(log(N)) for each member",
        handler=partial(sorted_set_commands.zpop, reverse=True),
        verbatim=True, returns_values=True,
    ),
    _pop_many(
        "zmpop", -4, "write movablekeys", key_specs=(counted_keys(1, "RW access delete"),),
        since="7.0.0", summary="Removes and returns members of the first non-empty sorted set",
        usage="numkeys key [key ...] <MIN|MAX> [COUNT count]",
        complexity="O(K) + O(M*log(N)) where K is the number of keys, M that of members removed",
        handler=sorted_set_commands.zmpop,
    ),
    _sorted(
        "zrandmember", -2, "readonly", ONE_KEY, "RO access", has_unbounded_reply=True,
        since="6.2.0", summary="Returns random members of a sorted set", usage="key [count [WITHSCORES]]",
        complexity="O(N) where N is the number of members returned", tips="nondeterministic_output",
        handler=sorted_set_commands.zrandmember,
    ),
    _sorted(
        "zscan", -3, "readonly", ONE_KEY, "RO access",
        since="2.8.0", summary="Iterates over the members and scores of a sorted set",
        usage="key cursor [MATCH pattern] [COUNT count] [NOSCORES]",
        complexity="O(1) per call, O(N) for all N members",
        tips="nondeterministic_output", handler=sorted_set_commands.zscan,
    ),
    _sorted(
        "zcount", 4, "readonly fast", ONE_KEY, "RO access",
        since="2.0.0", summary="Returns the number of members in a range of scores", usage="key min max",
        complexity="O(log(N))", handler=range_commands.zcount,
    ),
    _sorted(
        "zlexcount", 4, "readonly fast", ONE_KEY, "RO access",
        since="2.8.9", summary="Returns the number of members in a lexicographical range",
        usage="key min max", complexity="O(log(N))", handler=range_commands.zlexcount,
    ),
    _sorted(
        "zrange", -4, "readonly", ONE_KEY, "RO access",
        since="1.2.0", summary="Returns the members in a range of ranks, scores or members",
        usage="key min max [BYSCORE|BYLEX] [REV] [LIMIT <offset count>] [WITHSCORES]", complexity=_RANGE,
        handler=range_commands.zrange,
    ),
    _sorted(
        "zrangestore", -5, "write denyoom", (1, 2, 1), "OW update/RO access",
        since="6.2.0", summary="Stores the members in a range of ranks, scores or members in a key",
        usage="destination source min max [BYSCORE|BYLEX] [REV] [LIMIT <offset count>]", complexity=_RANGE,
        handler=range_commands.zrangestore, cost=costs.SORTS,
    ),
    _sorted(
        "zrevrange", -4, "readonly", ONE_KEY, "RO access",
        since="1.2.0", summary="Returns the members in a range of ranks, in descending order of scores",
        usage="key start stop [WITHSCORES]", complexity=_RANGE,
        handler=partial(range_commands.zrange, by=RangeType.RANK, reverse=True),
    ),
    _sorted(
        "zrangebyscore", -4, "readonly", ONE_KEY, "RO access",
        since="1.0.5", summary="Returns the members in a range of scores",
        usage="key min max [WITHSCORES] [LIMIT <offset count>]", complexity=_RANGE,
        handler=partial(range_commands.zrange, by=RangeType.SCORE),
    ),
    _sorted(
        "zrevrangebyscore", -4, "readonly", ONE_KEY, "RO access",
        since="2.2.0", summary="Returns the members in a range of scores, in descending order",
        usage="key max min [WITHSCORES] [LIMIT <offset count>]", complexity=_RANGE,
        handler=partial(range_commands.zrange, by=RangeType.SCORE, reverse=True),
    ),
    _sorted(
        "zrangebylex", -4, "readonly", ONE_KEY, "RO access",
        since="2.8.9", summary="Returns the members in a lexicographical range",
        usage="key min max [LIMIT <offset count>]", complexity=_RANGE,
        handler=partial(range_commands.zrange, by=RangeType.LEX),
    ),
    _sorted(
        "zrevrangebylex", -4, "readonly", ONE_KEY, "RO access",
        since="2.8.9", summary="Returns the members in a lexicographical range, in descending order",
        usage="key max min [LIMIT <offset count>]", complexity=_RANGE,
        handler=partial(range_commands.zrange, by=RangeType.LEX, reverse=True),
    ),
    _sorted(
        "zremrangebyrank", 4, "write", ONE_KEY, "RW delete", trims=True,
        since="2.0.0", summary="Removes the members in a range of ranks", usage="key start stop",
        complexity=_RANGE, handler=partial(range_commands.zremrange, by=RangeType.RANK), verbatim=True,
    ),
    _sorted(
        "zremrangebyscore", 4, "write", ONE_KEY, "RW delete", trims=True,
        since="1.2.0", summary="Removes the members in a range of scores", usage="key min max",
        complexity=_RANGE, handler=partial(range_commands.zremrange, by=RangeType.SCORE), verbatim=True,
    ),
    _sorted(
        "zremrangebylex", 4, "write", ONE_KEY, "RW delete", trims=True,
        since="2.8.9", summary="Removes the members in a lexicographical range", usage="key min max",
        complexity=_RANGE, handler=partial(range_commands.zremrange, by=RangeType.LEX),
    ),
    _sorted(
        "zunion", -3, "readonly movablekeys", key_specs=_COUNTED,
        since="6.2.0", summary="Returns the union of several sorted sets",
        usage=f"numkeys key [key ...] {_WEIGHED} [WITHSCORES]", complexity=_COMBINED,
        handler=sorted_set_operations.zunion, cost=costs.SORTS,
    ),
    _sorted(
        "zinter", -3, "readonly movablekeys", key_specs=_COUNTED,
        since="6.2.0", summary="Returns the intersection of several sorted sets",
        usage=f"numkeys key [key ...] {_WEIGHED} [WITHSCORES]", complexity=_COMBINED,
        handler=sorted_set_operations.zinter, cost=costs.SORTS,
    ),
    _sorted(
        "zdiff", -3, "readonly movablekeys", key_specs=_COUNTED,
        since="6.2.0", summary="Returns the difference of several sorted sets",
        usage="numkeys key [key ...] [WITHSCORES]", complexity=_COMBINED, handler=sorted_set_operations.zdiff,
        cost=costs.SORTS,
    ),
    _sorted(
        "zunionstore", -4, "write denyoom movablekeys", ONE_KEY, key_specs=_STORED,
        since="2.0.0", summary="Stores the union of several sorted sets in a key",
        usage=f"destination numkeys key [key ...] {_WEIGHED}", complexity=_COMBINED,
        handler=sorted_set_operations.zunionstore, cost=costs.SORTS,
    ),
    _sorted(
        "zinterstore", -4, "write denyoom movablekeys", ONE_KEY, key_specs=_STORED,
        since="2.0.0", summary="Stores the intersection of several sorted sets in a key",
        usage=f"destination numkeys key [key ...] {_WEIGHED}", complexity=_COMBINED,
        handler=sorted_set_operations.zinterstore, cost=costs.SORTS,
    ),
    _sorted(
        "zdiffstore", -4, "write denyoom movablekeys", ONE_KEY, key_specs=_STORED,
        since="6.2.0", summary="Stores the difference of several sorted sets in a key",
        usage="destination numkeys key [key ...]", complexity=_COMBINED,
        handler=sorted_set_operations.zdiffstore, cost=costs.SORTS,
    ),
    _sorted(
        "zintercard", -3, "readonly movablekeys", key_specs=_COUNTED,
        since="7.0.0", summary="Returns the number of members of the intersection of several sorted sets",
        usage="numkeys key [key ...] [LIMIT limit]",
        complexity="O(N*M) where N is the size of the smallest set, M the number of sets",
        handler=sorted_set_operations.zintercard, cost=costs.COMBINES,
    ),
    _blocking_pop(
        "bzpopmin", -3, "write blocking fast", ALL_BUT_LAST, "RW access delete",
        since="5.0.0",
        summary="Removes and returns the lowest-scored member of the first non-empty sorted set, or blocks",
        usage="key [key ...] timeout", complexity="O(log(N))",
        handler=partial(sorted_set_commands.bzpop, reverse=False),
        event=b"zpopmin",
    ),
    _blocking_pop(
        "bzpopmax", -3, "write blocking fast", ALL_BUT_LAST, "RW access delete",
        since="5.0.0",
        summary="Removes and returns the highest-scored member of the first non-empty sorted set, or blocks",
        usage="key [key ...] timeout", complexity="O(log(N))",
        handler=partial(sorted_set_commands.bzpop, reverse=True), blocks=Blocking(ZSET, takes_last=True),
        event=b"zpopmax",
    ),
    _pop_many(
        "bzmpop", -5, "write blocking movablekeys", key_specs=(counted_keys(2, "RW access delete"),),
        since="7.0.0", summary="Removes and returns members of the first non-empty sorted set, or blocks",
        usage="timeout numkeys key [key ...] <MIN|MAX> [COUNT count]",
        complexity="O(K) + O(M*log(N)) where K is the number of keys, M that of members removed",
        handler=sorted_set_commands.bzmpop,
        blocks=Blocking(ZSET, timeout_at=1, check=lambda words: multi_pop(words[2:], b"min", b"max")),
    ),
)  # fmt: skip

SORTED_SETS = DataType(
    name=b"zset", title="Sorted sets", letters=(ZSET, PACKED_ZSET), commands=_COMMANDS,
    encoding=sorted_set.encoding, edits=sorted_set.edits, event_class="z",
    events=b"zadd zincr zrem zpopmin zpopmax zremrangebyscore zremrangebyrank zremrangebylex zinterstore "
    b"zunionstore zdiffstore zrangestore geosearchstore georadiusstore",
    dump=sorted_set_payload.write, dump_in_slices=sorted_set_payload.write_in_slices,
    parse=sorted_set_payload.read, rdb_types=sorted_set_payload.TYPES,
    added_by=b"ZADD", elements=sorted_set_payload.read_arguments,
)  # fmt: skip
