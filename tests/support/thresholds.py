"""The sizes at which the server switches to another code path, scaled down so that small tests pass them.

A threshold belongs here if it changes how a reply is made, but not the reply.  Limits that refuse a request
do not.

With these sizes, tests/server/test_thresholds_generated.py sends generated commands alone, pipelined, in
transactions and from scripts.
"""

from __future__ import annotations

import sys
from importlib import import_module

import pytest

from tests.support.commands.executors import set_native_limits

SCALED_DOWN: dict[str, dict[str, object]] = {
    "base.apply_format": {
        "ANY_BATCH_SIZE": 2, "COPIED_BYTES_MAX": 40, "ENTRY_REPLIES_BYTES_MAX": 60,
        "EXPIRE_FIELDS_PER_COMMAND": 1, "EXPIRE_KEYS_MAX": 2, "FLAT_BYTES_MAX": 16,
        "JOINED_REQUESTS_BYTES": 330, "JSON_BATCH_SIZE": 2, "JSON_EXPANDED_ENTRIES": 2,
        "JSON_PAGE_CHILDREN_MAX": 3, "JSON_PIECE_BYTES": 24, "JSON_TOGETHER_MIN": 2, "LIST_BATCH_SIZE": 2,
        "LONG_READ_BYTES": 30, "LONG_READ_MEMBERS": 1, "LOOKUP_BATCH_SIZE": 2, "NAMED_KEYS_MAX": 1,
        "PACKED_ELEMENTS_MAX": 2, "PACKED_MEMBERS_MAX": 2, "PLAIN_TRANSACTION_COMMANDS": 7,
        "PENDING_BATCH_SIZE": 2, "QUEUE_STEPS_MAX": 4, "RANDOM_WINDOW": 2, "RANKED_MEMBERS_MAX": 2,
        "SMALL_REPLY_BYTES": 10, "STRING_PIECE_BYTES": 16, "TOGETHER_MIN": 2, "WRITE_SLICE_BYTES": 300,
    },
    "base.limits": {
        "APPLY_SLICE_BYTES": 100, "BATCH_REPLIES_BYTES_MAX": 60, "BUNDLE_BYTES": 100,
        "CLIENT_SEND_REPLIES": 2, "EXPIRE_KEYS_ON_DISK": 1, "FAST_PATH_KEPT_BYTES_MAX": 60,
        "FAST_PATH_REPLY_BYTES_MAX": 60, "LARGE_REPLY_BYTES": 20, "LONG_READ_KEYS": 1,
        "LONG_REQUEST_BYTES": 330, "PIPELINES_PER_TURN": 2, "PIPELINE_COMMANDS_MAX": 7,
        "CLIENT_READ_BYTES": 250, "CLIENT_BULK_READ_BYTES": 300, "REPLIES_BYTES_MAX": 40,
        "REPLIES_BYTES_PER_TURN": 40, "SCRIPT_BATCH_BYTES": 20, "SLICES_PER_TURN": 1, "SLICE_BYTES": 30,
        "SLICE_KEYS": 1, "SLICE_MEMBERS": 2, "UNCOPIED_BYTES": 20,
    },
    "base.long_reply": {"JOINED_BYTES": 20},
    "commands.collections.collection": {"SEARCHES_PER_DECODING": 0},
    "commands.generic.key_listing": {"KEYS_PER_SLOT": 2},
    "commands.json.get_commands": {"_LONG_READ_STEPS": 10, "_SLICE_STEPS": 10},
    "commands.strings.bits": {"CHUNK_BYTES": 16},
    "commands.strings.long_string": {"_ZEROS": bytes(16)},
    "storage.engine.member_loader": {"COUNTED_MAX": 2, "MISSES_MIN": 2, "STEP_NAMES_MAX": 3},
    "storage.engine.disk_engine": {"LAZY_COPY_BYTES_MIN": 400},
    "storage.engine.disk_member_map": {"CACHED_RANGE_MAX": 2, "COPY_BATCH_SIZE": 2},
    "storage.engine.layered_store": {"SCAN_NAMES_MAX": 2},
    "storage.engine.member_cache": {"READ_AHEAD_MAX": 2, "READ_AHEAD_MIN": 1},
    "storage.engine.store_format": {"HEADED_BYTES_MIN": 50},
    "storage.engine.store_reader": {
        "AT_ONCE_KEYS_MAX": 1, "AT_ONCE_ROWS_MAX": 2, "AT_ONCE_WRITTEN_KEYS_MAX": 2, "CHUNK_KEYS_MAX": 2,
        "PAGE_ROWS_MAX": 4, "PAGE_ROWS_MIN": 2,
    },
    "storage.keyspace.group_votes": {"PART_BYTES": 1000},
    "node.requests.large_writes": {"ARGUMENT_BYTES_MIN": 320, "PARTS_MAX": 2, "PART_BYTES": 128},
    "node.requests.replica_prefetch": {"DELAYED_WRITE_BYTES_MIN": 40, "SHORT_READ_BYTES_MAX": 30},
    "replica.proposals": {"KEPT_BYTES_MAX": 40},
    "replica.replica": {"SMALL_ENTRY_BYTES": 100},
    "transactions.plan": {"TOGETHER_MAX": 2},
    "transactions.batches": {"BATCH_BYTES_MAX": 60},
}  # fmt: skip
"""The values, by the module that defines them.

As in a real node, an argument that is uploaded is longer than all that the fast path reads and keeps.
"""

_IN_C = {
    "flat_string_bytes": "FLAT_BYTES_MAX", "large_reply_bytes": "LARGE_REPLY_BYTES",
    "packed_members": "PACKED_MEMBERS_MAX", "random_small_members": "RANKED_MEMBERS_MAX",
    "random_window": "RANDOM_WINDOW", "read_bytes": "LONG_READ_BYTES", "read_members": "LONG_READ_MEMBERS",
    "search_members": "LIST_BATCH_SIZE", "small_reply_bytes": "SMALL_REPLY_BYTES",
}  # fmt: skip


def scale_down(monkeypatch: pytest.MonkeyPatch) -> None:
    """Set each threshold in its module, in the modules that have imported it, and for the commands in C."""
    homes = {import_module(f"redraft.{home}"): values for home, values in SCALED_DOWN.items()}
    modules = [module for name, module in sys.modules.items() if name.startswith("redraft.")]
    by_name = {}
    for home, values in homes.items():
        by_name |= values
        for name, value in values.items():
            original = getattr(home, name)
            for module in modules:
                if vars(module).get(name) is original:
                    monkeypatch.setattr(module, name, value)
    set_native_limits(monkeypatch, **{field: by_name[name] for field, name in _IN_C.items()})
