"""The Bloom filter data type and its rows of the command table.  `since` is a RedisBloom version."""

from __future__ import annotations

from functools import partial

from redraft.commands.bloom import bloom_commands, bloom_payload, creation
from redraft.commands.bloom.bloom_filter import BLOOM, check_chunk, edit, estimate, layout_of
from redraft.commands.command import ONE_KEY, make_command
from redraft.commands.costs import Cost
from redraft.commands.data_type import DataType
from redraft.commands.semantics import RELEASE_0_3

_bloom = partial(make_command, group="bloom", semantics=RELEASE_0_3)
_on_items = partial(_bloom, cost=Cost(estimate))
_adding = partial(_bloom, cost=Cost(estimate, edit=edit))
_BY_HASHES = "O(K) where K is the number of hashes of all layers"
_BY_ITEMS = "O(N*K) for N items, where K is the number of hashes of all layers"
_BY_CHUNK = "O(N) where N is the size of the chunk"

_COMMANDS = (
    _bloom(
        "bf.reserve", -4, "write denyoom fast", ONE_KEY, "RW insert",
        since="1.0.0", summary="Creates an empty Bloom filter",
        usage="key error_rate capacity [EXPANSION expansion] [NONSCALING]",
        handler=bloom_commands.reserve, event=b"bloom.reserve",
    ),
    _adding(
        "bf.add", 3, "write denyoom fast", ONE_KEY, "RW access insert",
        since="1.0.0", summary="Adds an item to a Bloom filter and returns whether it is new",
        usage="key item", complexity=_BY_HASHES, handler=bloom_commands.add, event=b"bloom.add",
        rewrite=creation.added_items, idempotent=True,
    ),
    _adding(
        "bf.madd", -3, "write denyoom", ONE_KEY, "RW access insert",
        since="1.0.0", summary="Adds items to a Bloom filter and returns which are new",
        usage="key item [item ...]", complexity=_BY_ITEMS, handler=bloom_commands.madd, event=b"bloom.add",
        rewrite=creation.added_items, idempotent=True,
    ),
    _bloom(
        "bf.insert", -2, "write denyoom", ONE_KEY, "RW access insert",
        since="1.0.0", summary="Adds items to a Bloom filter, creating it with the given options if needed",
        usage="key [CAPACITY capacity] [ERROR error_rate] [EXPANSION expansion] [NOCREATE] [NONSCALING] "
        "[VALIDATESCALETO capacity] [TIGHTENING ratio] [SEED seed] [ITEMS item [item ...]]",
        complexity=_BY_ITEMS, handler=bloom_commands.insert, event=b"bloom.add",
        rewrite=creation.added_items, idempotent=True,
    ),
    _on_items(
        "bf.exists", 3, "readonly fast", ONE_KEY, "RO access",
        since="1.0.0", summary="Returns whether an item was probably added to a Bloom filter",
        usage="key item", complexity=_BY_HASHES, handler=bloom_commands.exists,
    ),
    _on_items(
        "bf.mexists", -3, "readonly fast", ONE_KEY, "RO access",
        since="1.0.0", summary="Returns which items were probably added to a Bloom filter",
        usage="key item [item ...]", complexity=_BY_ITEMS, handler=bloom_commands.mexists,
    ),
    _bloom(
        "bf.card", 2, "readonly fast", ONE_KEY, "RO",
        since="2.4.4", summary="Estimates the number of distinct items in a Bloom filter", usage="key",
        handler=bloom_commands.card,
    ),
    _bloom(
        "bf.info", -2, "readonly fast", ONE_KEY, "RO",
        since="1.0.0", summary="Returns the capacity, size and other details of a Bloom filter",
        usage="key [CAPACITY|SIZE|FILTERS|ITEMS|EXPANSION|ERROR|TIGHTENING|MAXSCALEDCAPACITY]",
        handler=bloom_commands.info,
    ),
    _bloom(
        "bf.debug", 2, "readonly fast", ONE_KEY, "RO",
        since="1.0.0", summary="Describes each layer of a Bloom filter", usage="key",
        handler=bloom_commands.debug,
    ),
    _bloom(
        "bf.scandump", 3, "readonly", ONE_KEY, "RO access",
        since="1.0.0", summary="Returns the next chunk of a Bloom filter", usage="key iterator",
        complexity=_BY_CHUNK, handler=bloom_commands.scandump,
    ),
    _bloom(
        "bf.loadchunk", 4, "write denyoom", ONE_KEY, "RW update",
        since="1.0.0", summary="Loads a chunk of BF.SCANDUMP into a Bloom filter", usage="key iterator data",
        complexity=_BY_CHUNK, handler=bloom_commands.loadchunk, event=b"bloom.load",
        rewrite=lambda done: done.words, check_lengths=check_chunk,
    ),
)  # fmt: skip

BLOOM_FILTERS = DataType(
    name=b"MBbloom--", title="Bloom filters", letters=(BLOOM,), commands=_COMMANDS, semantics=RELEASE_0_3,
    encoding=lambda _body: b"raw", event_class="d", events=b"bloom.reserve bloom.add bloom.load",
    dump=bloom_payload.write, parse=bloom_payload.read, rdb_types=bloom_payload.TYPES,
    dumped_bytes=lambda record: layout_of(record).size, import_commands=bloom_payload.import_commands,
    edits=bloom_payload.edits,
)  # fmt: skip
