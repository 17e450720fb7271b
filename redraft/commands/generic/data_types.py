"""The registry of data types, indexed by record tag, RDB type and keyspace event."""

from __future__ import annotations

from typing import Final

from redraft.commands.bloom.table import BLOOM_FILTERS
from redraft.commands.data_type import DataType
from redraft.commands.hashes.table import HASHES
from redraft.commands.json.table import JSON_DOCUMENTS
from redraft.commands.lists.table import LISTS
from redraft.commands.rdb.module_value import is_of_module, name_of
from redraft.commands.sets.table import SETS
from redraft.commands.sorted_sets.table import SORTED_SETS
from redraft.commands.streams.table import STREAMS
from redraft.commands.strings.table import STRINGS
from redraft.storage.engine.value_record import BODY_AT, EXPIRING

DATA_TYPES: Final[list[DataType]] = []
BY_RDB_TYPE: Final[dict[int, DataType]] = {}
MODULE_OF_COMMAND: Final[dict[bytes, str]] = {}
"""Maps each command that Redis provides only through a module to the name of the module's data type."""
_BY_LETTER: Final[dict[int, DataType]] = {}

CLASS_OF: Final = {b"expired": "x", b"evicted": "e", b"keymiss": "m", b"new": "n"} | dict.fromkeys(
    b"del expire persist rename_from rename_to move_from move_to copy_to restore".split(), "g"
)
"""Maps each keyspace event to its letter in `notify_keyspace_events`.  `register` adds each type's events."""


def register(data_type: DataType) -> None:
    """Register a data type.  This must happen before the command table is imported."""
    assert not {EXPIRING, *_BY_LETTER}.intersection(data_type.letters), "a letter is taken"
    assert BY_RDB_TYPE.keys().isdisjoint(data_type.rdb_types), "an RDB type is taken"
    DATA_TYPES.append(data_type)
    _BY_LETTER.update(dict.fromkeys(data_type.letters, data_type))
    BY_RDB_TYPE.update(dict.fromkeys(data_type.rdb_types, data_type))
    CLASS_OF.update(dict.fromkeys(data_type.events.split(), data_type.event_class))
    if is_of_module(rdb_type := data_type.rdb_types[0]):
        MODULE_OF_COMMAND.update({row.name: name_of(rdb_type) for row in data_type.commands})


def data_type_of(record: bytes) -> DataType:
    """Return the data type of a record or of a record's body."""
    return _BY_LETTER[record[BODY_AT] if record[0] == EXPIRING else record[0]]


for _each in (STRINGS, HASHES, LISTS, SETS, SORTED_SETS, STREAMS, JSON_DOCUMENTS, BLOOM_FILTERS):
    register(_each)
