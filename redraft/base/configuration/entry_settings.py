"""The settings that affect the result of applying a log entry.

Unless they are the defaults, the leader records its own values in each entry, so replicas agree however their
nodes are configured.  The fields and their defaults are part of the log format.
"""

from __future__ import annotations

from typing import Final, NamedTuple

EVENT_CLASSES: Final = "g$lshzxetdnKEm"
"""The letters of `notify_keyspace_events`, in the order in which Redis shows them."""
_ALL_CLASSES: Final = "g$lshzxetd"


class EntrySettings(NamedTuple):
    """The setting values that a log entry carries, named as in `keyspace_settings`."""

    hash_max_listpack_entries: int = 512
    hash_max_listpack_value: int = 64
    set_max_intset_entries: int = 512
    set_max_listpack_entries: int = 128
    set_max_listpack_value: int = 64
    zset_max_listpack_entries: int = 128
    zset_max_listpack_value: int = 64
    stream_node_max_entries: int = 100
    hll_sparse_max_bytes: int = 3000
    event_classes: str = ""
    """The letters of the keyspace notification classes that are published."""
    list_max_listpack_size: int = -2
    stream_node_max_bytes: int = 4096
    stream_idmp_duration: int = 100
    stream_idmp_maxsize: int = 100


DEFAULT_SETTINGS: Final = EntrySettings()


def parse_event_classes(text: str) -> str:
    """Normalize a `notify_keyspace_events` value as Redis does.  Raise ValueError for an unknown letter."""
    letters = set(text.strip().replace("A", _ALL_CLASSES))
    if not letters <= set(EVENT_CLASSES):
        raise ValueError(text)
    return "".join(each for each in EVENT_CLASSES if each in letters).replace(_ALL_CLASSES, "A")


def published_classes(setting: str) -> str:
    """Return the event classes that a `notify_keyspace_events` value enables: none without K or E."""
    classes = setting.replace("K", "").replace("E", "")
    return classes.replace("A", _ALL_CLASSES) if classes != setting else ""
