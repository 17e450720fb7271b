"""The sizes at which the server switches to another code path, scaled down so that little data passes them.

A *threshold* changes how a reply is made, but not the reply, whereas a *limit* refuses a request.  A random
run scales down some families of each, and tests of commands scale down all thresholds.
"""

from __future__ import annotations

import sys
from collections.abc import Collection, Iterator
from contextlib import ExitStack, contextmanager
from importlib import import_module
from typing import Any

from redraft.commands.errors import KEYS_TOO_LARGE, TRANSACTION_TOO_LARGE
from redraft.replica.state import execute_native
from redraft.simulation.world.patching import replaced
from redraft.storage.keyspace.budget import TOO_MUCH_WORK

FAMILIES: dict[str, dict[str, dict[str, Any]]] = {
    "messages": {
        "base.limits": {"HELD_MESSAGES_BYTES_MAX": 8000},
        "node.peers.broadcast_budget": {"BURST_FRAMES": 1, "FRAMES_PER_S": 10},
        "node.peers.kept_messages": {"KEPT_BYTES_MAX": 6000},
        "node.peers.publisher": {"ARRIVALS_MAX": 2},
    },
    "collections": {
        "base.apply_format": {
            "ANY_BATCH_SIZE": 2, "LIST_BATCH_SIZE": 2, "LOOKUP_BATCH_SIZE": 2, "PACKED_ELEMENTS_MAX": 2,
            "PACKED_MEMBERS_MAX": 2, "PENDING_BATCH_SIZE": 2, "QUEUE_STEPS_MAX": 4, "RANDOM_WINDOW": 2,
            "RANKED_MEMBERS_MAX": 2, "TOGETHER_MIN": 2, "WRITE_SLICE_BYTES": 300,
        },
        "commands.collections.collection": {"SEARCHES_PER_DECODING": 0},
    },
    "documents": {
        "base.apply_format": {
            "JSON_BATCH_SIZE": 2, "JSON_EXPANDED_ENTRIES": 2, "JSON_PAGE_CHILDREN_MAX": 3,
            "JSON_PIECE_BYTES": 24, "JSON_TOGETHER_MIN": 2,
        },
    },
    # As in a real node, an argument that is uploaded is longer than all that the fast path reads and keeps.
    "long strings": {
        "base.apply_format": {
            "COPIED_BYTES_MAX": 40, "FLAT_BYTES_MAX": 16, "JOINED_REQUESTS_BYTES": 330,
            "STRING_PIECE_BYTES": 16,
        },
        "base.limits": {
            "BUNDLE_BYTES": 100, "CLIENT_BULK_READ_BYTES": 300, "CLIENT_READ_BYTES": 250,
            "FAST_PATH_KEPT_BYTES_MAX": 60, "LONG_REQUEST_BYTES": 330,
        },
        "commands.strings.bits": {"CHUNK_BYTES": 16},
        "commands.strings.long_string": {"_ZEROS": bytes(16)},
        "node.requests.large_writes": {"ARGUMENT_BYTES_MIN": 320, "PARTS_MAX": 2, "PART_BYTES": 128},
        "simulation.workloads.clients": {"PADDING_BYTES_MAX": 330},
    },
    "expiry": {
        "base.apply_format": {"EXPIRE_FIELDS_PER_COMMAND": 1, "EXPIRE_KEYS_MAX": 2},
        "base.limits": {"EXPIRE_KEYS_ON_DISK": 1},
        "storage.engine.disk_expiry_queue": {
            "FRONT_ITEMS_MAX": 2, "RAISED_BOUNDS_MAX": 2, "STALE_HEADS_MAX": 2, "WINDOW_ITEMS_MAX": 2,
        },
    },
    "long reads": {
        "base.apply_format": {"LONG_READ_BYTES": 30, "LONG_READ_MEMBERS": 1},
        "base.limits": {
            "LONG_READ_KEYS": 1, "SLICES_PER_TURN": 1, "SLICE_BYTES": 30, "SLICE_KEYS": 1, "SLICE_MEMBERS": 2,
        },
        "commands.generic.key_listing": {"KEYS_PER_SLOT": 2},
        "commands.json.get_commands": {"_LONG_READ_STEPS": 10, "_SLICE_STEPS": 10},
    },
    "large replies": {
        "base.apply_format": {"ENTRY_REPLIES_BYTES_MAX": 60, "SMALL_REPLY_BYTES": 10},
        "base.limits": {
            "BATCH_REPLIES_BYTES_MAX": 60, "CLIENT_SEND_REPLIES": 2, "LARGE_REPLY_BYTES": 20,
            "REPLIES_BYTES_MAX": 40, "REPLIES_BYTES_PER_TURN": 40, "UNCOPIED_BYTES": 20,
        },
        "base.long_reply": {"JOINED_BYTES": 20},
    },
    "pipelines": {
        "base.apply_format": {"PLAIN_TRANSACTION_COMMANDS": 7, "SHORT_TRANSACTION_COMMANDS": 1},
        "base.limits": {"FAST_PATH_REPLY_BYTES_MAX": 60, "PIPELINES_PER_TURN": 2, "PIPELINE_COMMANDS_MAX": 7},
    },
    "apply": {
        "base.limits": {"APPLY_SLICE_BYTES": 100},
        "node.requests.replica_prefetch": {"AHEAD_RUNS_MAX": 2, "SLICE_ENTRIES": 2},
        "storage.engine.hash_engine": {"LAZY_FREE_MAX": 2},
    },
    "entries": {
        "replica.replica": {"SMALL_ENTRY_BYTES": 100},
        "replica.slow_entries": {"SLOW_BYTES_MIN": 300},
        "replica.unapplied_writes": {"UNAPPLIED_BYTES_MAX": 300},
    },
    "sessions": {"replica.proposals": {"KEPT_BATCHES_MAX": 1, "KEPT_BYTES_MAX": 40}},
    "watch history": {
        "base.apply_format": {"NAMED_KEYS_MAX": 1, "RECENT_KEYS": 6, "SMALL_GROUP_RECENT_KEYS": 6},
    },
    "transaction batches": {
        "base.limits": {"SCRIPT_BATCH_BYTES": 20},
        "transactions.batching.batches": {
            "BATCH_BYTES_MAX": 60, "BATCH_CLIENTS_MAX": 2, "READ_BATCH_CLIENTS_MAX": 2,
        },
        "server.execution.joined_pipeline": {"ROUND_COST": 1, "STEP_COST": 1},
        "transactions.batching.returning_jobs": {"PROMPT_SHARE_MIN": 0.0},
    },
    "guesses": {
        "replica.state.stored_reads": {"WHOLE_MEMBERS_MAX": 1},
        "transactions.workspace.fetched_members": {"AHEAD_PER_MISS": 2},
        "transactions.workspace.guesses": {"PENDING_BYTES_MAX": 300, "RUNS_MAX": 3},
        "transactions.workspace.loops": {"LOOP_ROUNDS": 2},
    },
    "shared replies": {"base.apply_format": {"SHARED_REPLIES_BYTES_MAX": 60}},
    "watched writes": {"transactions.divided.ways": {"WATCHING_KEYS_MAX": 0}},
    "short steps": {"base.limits": {"STEP_SCRIPTS_MAX": 2}},
    "late groups": {"node.runtime.overload": {"LATE_GROUP_MS": 5.0}},
    "large transactions": {
        "replica.state.prediction": {"PREDICTED_KEYS_MAX": 1},
        "transactions.workspace.workspace": {"SMALL_BYTES_MAX": 200, "SMALL_STEPS_MAX": 8},
    },
    "optimistic reads": {
        "transactions.reads.lookups": {"LOOKUP_TRIES": 1},
        "transactions.requests.transaction": {"READ_TRIES": 1, "WORKSPACE_READ_TRIES": 1},
    },
    "imports": {
        "node.control.migration_driver": {"IMPORT_KEYS": 2},
        "replica.state.migration.slot_copier": {"READ_KEYS_MAX": 2, "READ_KEYS_MIN": 1},
        "replica.state.migration.write_tracker": {"MEMBER_BATCH_MAX": 2},
    },
    "import bytes": {
        "node.control.migration_driver": {"IMPORT_BYTES": 200},
        "replica.state.migration.slot_copy": {"CHECKED_KEYS": 2},
    },
    "write history": {"replica.state.migration.write_history": {"HISTORY_BYTES_MAX": 300}},
    "snapshots": {
        "node.snapshots.digest_scheduler": {"STEP_KEYS": 2, "TICK_STEPS_MAX": 10},
        "node.snapshots.outgoing_snapshot": {"CHUNK_BYTES": 2048},
        "node.snapshots.received_files": {"SYNC_BYTES": 8192, "WRITE_BYTES": 3072},
        "node.snapshots.snapshot_scheduler": {"STEP_KEYS": 8},
        "node.snapshots.snapshot_sources": {"READ_BYTES": 4096, "STEP_KEYS": 8},
        "replica.snapshot_conversion": {"PAGE_ROWS": 2},
        "storage.keyspace.group_votes": {"PART_BYTES": 1000},
        "storage.snapshot.format": {"BLOCK_BYTES": 300, "PIECE_BYTES": 1000},
    },
    "member caches": {
        "storage.engine.disk_engine": {"LAZY_COPY_BYTES_MIN": 400},
        "storage.engine.disk_member_map": {"COPY_BATCH_SIZE": 2},
        "storage.engine.member_cache": {"CACHED_RANGE_MAX": 2, "READ_AHEAD_MAX": 2, "READ_AHEAD_MIN": 1},
        "storage.engine.member_loader": {"COUNTED_MAX": 2, "MISSES_MIN": 2, "STEP_NAMES_MAX": 3},
    },
    "disk reads": {
        "node.requests.replica_prefetch": {"DELAYED_WRITE_BYTES_MIN": 40, "SHORT_READ_BYTES_MAX": 30},
        "storage.engine.layered_store": {"SCAN_NAMES_MAX": 2},
        "storage.engine.memtable": {"READ_NAMES_MAX": 2},
        "storage.engine.store_format": {"HEADED_BYTES_MIN": 50},
        "storage.engine.store_reader": {
            "AT_ONCE_KEYS_MAX": 1, "AT_ONCE_ROWS_MAX": 2, "AT_ONCE_WRITTEN_KEYS_MAX": 2, "CHUNK_KEYS_MAX": 2,
            "PAGE_ROWS_MAX": 4, "PAGE_ROWS_MIN": 2,
        },
    },
    "deliveries": {"node.keys.change_delivery": {"DELIVERY_BYTES": 400}},
    "delegations": {
        "base.limits": {"DELEGATED_BYTES_MAX": 1800},
        "transactions.batching.contended_keys": {"KEYS_MAX": 8},
        "transactions.jobs.contention": {"UNDECLARED_MAX": 1},
    },
    "fetches": {
        "transactions.workspace.guesses": {"FETCHED_BYTES_MAX": 200},
        "transactions.workspace.keyspace_reads": {"SAMPLE_KEYS_MAX": 2},
    },
    "backlogs": {
        "node.control.migration_driver": {
            "BACKLOG_MAX": 2, "FREEZE_BYTES_MAX": 100, "FREEZE_OPERATIONS_MAX": 1,
        },
        "node.control.migration_scheduler": {"FINISHED_MAX": 1},
        "node.requests.key_usage": {"UNSENT_BYTES_MAX": 10},
        "node.requests.prefetcher": {"JOBS_MAX": 1, "TRIES_MAX": 2},
        "node.requests.read_executor": {"SEARCH_TASKS_MAX": 1, "SHARED_KEYS_MAX": 2, "TASKS_MAX": 2},
        "node.requests.replica_prefetch": {"DELAYED_WRITES_MAX": 2},
        "node.requests.request_router": {"BACKLOG_BYTES_MAX": 2000},
        "replica.key_watch": {"STALE_KEYS_MAX": 2},
    },
    "steps": {
        "replica.digest": {"STEP_BYTES": 200},
        "replica.snapshot_conversion": {"PAGE_BYTES": 200},
        "replica.state.migration.slot_copier": {"AHEAD_BYTES": 200, "STEP_SLOTS_MAX": 16},
        "replica.state.prediction": {"PREDICTED_BYTES_MAX": 100, "PREDICTED_STEPS_MAX": 10},
        "replica.state.preload": {"UNPROBED_COMMANDS_MAX": 1},
    },
    "edits": {"transactions.workspace.workspace": {"SMALL_EDIT_BYTES_MAX": 300}},
    "transfers": {
        "node.snapshots.incoming_snapshot": {"UNWRITTEN_BYTES_MAX": 200},
        "node.snapshots.outgoing_snapshot": {"IGNORED_MS": 300.0, "SILENCE_MS": 150.0},
        "node.snapshots.snapshot_sender": {"VIEW_WAIT_MS": 30},
        "node.snapshots.snapshot_sources": {"GIVE_WAY_MS": 400.0},
    },
    "garbage": {"node.snapshots.outgoing_snapshot": {"GARBAGE_BYTES": 500, "GARBAGE_FACTOR": 1}},
    "retries": {
        "node.control.divisions": {"PATIENCE_TIMEOUTS": 1, "RETRY_MS": 60.0},
        "node.hosting.checkpoints": {"RETRY_MS": 60.0},
        "node.snapshots.snapshot_receiver": {"RETRY_MS": 100.0},
        "node.snapshots.snapshot_scheduler": {"RETRY_MS": 100.0},
        "node.snapshots.snapshot_sender": {"RETRY_MS": 100.0},
    },
    "splits": {"node.control.split_driver": {"READY_BYTES": 100}},
    "turns": {
        "node.requests.expiry": {"GROWTH_BYTES_MAX": 10},
        "node.requests.key_usage": {"CELLS_MIN": 16},
        "node.requests.prefetcher": {"FETCHED_BYTES_MAX": 600},
        "node.requests.read_executor": {"QUEUE_MS_PER_TURN": 0.0},
    },
}  # fmt: skip
"""The values, by family and by the module that defines them.  Related values share a family."""

_REFUSED = {
    "simulation.world.server": {
        "LIMIT_ERRORS": tuple(
            b"-" + each
            for each in (TRANSACTION_TOO_LARGE, KEYS_TOO_LARGE, b"ERR A script may read", TOO_MUCH_WORK)
        )
    }
}
LIMITS: dict[str, dict[str, dict[str, Any]]] = {
    "transaction size": {"base.limits": {"TRANSACTION_BYTES_MAX": 1500}, **_REFUSED},
    "programs": {"base.limits": {"LIBRARIES_BYTES_MAX": 3000, "SCRIPT_BYTES_MAX": 4000}},
    "work": {"base.apply_format": {"BATCH_STEPS": 100, "REQUEST_STEPS_MAX": 200}, **_REFUSED},
}
"""Likewise, together with the errors that clients then accept."""

_IN_C = {
    "flat_string_bytes": "FLAT_BYTES_MAX", "large_reply_bytes": "LARGE_REPLY_BYTES",
    "list_elements": "PACKED_ELEMENTS_MAX", "packed_members": "PACKED_MEMBERS_MAX",
    "random_small_members": "RANKED_MEMBERS_MAX", "random_window": "RANDOM_WINDOW",
    "read_bytes": "LONG_READ_BYTES", "read_members": "LONG_READ_MEMBERS", "search_members": "LIST_BATCH_SIZE",
    "short_transaction": "SHORT_TRANSACTION_COMMANDS", "small_reply_bytes": "SMALL_REPLY_BYTES",
    "write_slice_bytes": "WRITE_SLICE_BYTES",
}  # fmt: skip


@contextmanager
def scaled_down(families: Collection[str] = FAMILIES) -> Iterator[Collection[str]]:
    """Set each threshold in its module, in the modules that have imported it, and for the commands in C."""
    import_module("redraft.search.commands")  # If a node imported it later, it would keep the small values.
    values = {
        (name, id(getattr(import_module(f"redraft.{home}"), name))): value
        for family in families
        for home, by_name in (FAMILIES | LIMITS)[family].items()
        for name, value in by_name.items()
    }
    by_name = {name: value for (name, _original), value in values.items()}
    in_c = {field: by_name[name] for field, name in _IN_C.items() if name in by_name}
    with ExitStack() as stack:
        for module in [module for name, module in sys.modules.items() if name.startswith("redraft.")]:
            for name in vars(module).keys() & by_name.keys():
                if (key := (name, id(getattr(module, name)))) in values:
                    stack.enter_context(replaced(module, **{name: values[key]}))
        stack.enter_context(replaced(execute_native, LIMITS=execute_native.Limits(**in_c).pack()))
        yield families
