"""Entries with skipped requests, and the memory limit for an entry under observation."""

from __future__ import annotations

from redraft.base.resp import encode_request, error
from redraft.base.system_memory import reachable_data_bytes
from redraft.commands.semantics import NEWEST
from redraft.raft.entry import Entry, EntryKind
from redraft.replica.apply import Applier
from redraft.replica.crash_guard import SKIPPED, CrashGuard
from redraft.replica.crash_marker import CrashMarker, Incident
from redraft.replica.request_batch import encode_batch, encode_payload, mark
from redraft.replica.state import change_streams
from redraft.replica.state.change_capture import ChangeCapture
from redraft.storage.engine.hash_engine import HashEngine
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.topology.slots import SLOTS


def test_amended_entry_hides_skipped_requests_from_whoever_replays_it():
    """The stream for Redis replicas sees commands through an interceptor of its own."""
    requests = [encode_request([b"INCRBY", b"key", amount]) for amount in (b"1", b"10", b"100")]
    batch = encode_batch(1, 1, 1, 1, True, [mark(1, 2)] * 3, requests)
    entry = Entry(1, 1, EntryKind.BATCHES, encode_payload(1, 0, False, [batch], NEWEST))
    guard = CrashGuard(CrashMarker(incidents=[Incident(1, 1, 0, skipped=(2,))]), 1)
    applier, seen = Applier(Keyspace(HashEngine(), range(SLOTS)), None), []

    def intercept(ctx, command, words):
        seen.append(words[2])
        return command.handler(ctx, words)

    applier.keyspace.interceptor = intercept
    (result,) = applier.apply_entries([guard.as_applied(entry)])
    assert result.replies == [b":1\r\n", error(SKIPPED), b":101\r\n"]
    assert (seen, applier.keyspace.interceptor) == ([b"1", b"100"], intercept)


def test_amended_entry_limits_the_outbox_as_the_original_did(monkeypatch):
    payload, terms = encode_payload(1, 0, True, [], NEWEST, memory_bytes_max=1 << 30), []
    entry = Entry(1, 1, EntryKind.BATCHES, payload)
    guard = CrashGuard(CrashMarker(incidents=[Incident(1, 1, 0, skipped=(1,))]), 1)
    monkeypatch.setattr(
        change_streams, "end_entry", lambda _keyspace, *rest, is_full: terms.append((rest, is_full))
    )
    for each in (entry, guard.as_applied(entry)):
        applier = Applier(Keyspace(HashEngine(), range(SLOTS)), None)
        applier.keyspace.capture = ChangeCapture(applier.keyspace)
        applier.apply_entries([each])
    assert terms[0] == terms[1]


def test_memory_limit_leaves_out_what_the_whole_container_uses_but_not_its_page_cache(tmp_path):
    (tmp_path / "self").mkdir()
    for name, text in {
        "meminfo": "MemAvailable:  1000000 kB",
        "self/status": "VmData:\t 100 kB",
        "self/cgroup": "0::/",
        "self/mountinfo": f"1 1 0:1 / {tmp_path} rw - cgroup2 cgroup2 rw",
        "memory.max": "5000",
        "memory.stat": "anon 4000\nfile 900\nanon_thp 0",
    }.items():
        (tmp_path / name).write_text(text)
    assert reachable_data_bytes(tmp_path / "self") == 100 * 1024 + 900
