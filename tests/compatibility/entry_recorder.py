"""Runs a release's code in a process of its own to encode and apply log entries."""

from __future__ import annotations

import os
import struct
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, Self

import msgspec

from tests.compatibility import release
from tests.compatibility.entries import Applied, RecordedLog

Batch = tuple[int, int, int, int, bool, list[tuple[int, int, bytes]]]
"""A request batch: origin, incarnation, sequence, `acknowledged_below`, whether it registers, and for each
connection the number of its requests, its protocol version and the requests."""
Proposal = tuple[int, int, int, bool, Any]
"""An entry's kind, clock, seed, `deny_oom`, and its request batches (or the origins whose sessions end)."""

_RECORD_ENTRIES: Final = """
import struct, sys
from functools import partial
from importlib import import_module
import msgspec

def release(module, *names):
    found = import_module("redraft." + module)
    return [getattr(found, name) for name in names]

Applier, = release("replica.apply", "Applier")
storage = "" if sys.argv[1] in ("0.1", "0.2", "0.3") else "storage."
folder = "commands" if sys.argv[1] in ("0.1", "0.2") else storage + "keyspace"
Keyspace, = release(folder + ".keyspace", "Keyspace")
if sys.argv[1] == "0.1":
    Digesting, = release("replica.digest", "Digesting")
    Entry, = release("raft.types", "Entry")
    HashEngine, = release("engine.hash", "HashEngine")
    TopologyApplier, = release("control.applier", "TopologyApplier")
    decode, encode = release("control.topology", "decode", "encode")
    encode_ended, encode_part, encode_payload, mark = release(
        "replica.part", "encode_ended", "encode_part", "encode_payload", "mark"
    )
    digest_flag = "digest_wanted"
else:
    DigestBuilder, = release("replica.digest", "DigestBuilder")
    Entry, = release("raft.entry", "Entry")
    HashEngine, = release(storage + "engine.hash_engine", "HashEngine")
    encode_ended, encode_part, encode_payload, mark = release(
        "replica.request_batch", "encode_ended_sessions", "encode_batch", "encode_payload", "mark"
    )
    version, = release("commands.semantics", "NEWEST")
    encode_ended = partial(encode_ended, version=version)
    encode_payload = partial(encode_payload, version=version)
    if int(sys.argv[2]):
        encode_payload = partial(encode_payload, memory_bytes_max=int(sys.argv[2]))
    digest_flag = "digest_requested"

    def Digesting(applier):
        builder = DigestBuilder(applier)
        builder.open()
        return builder

class Log(list):
    def slice(self, low, high, bytes_max):
        return self[low - 1 : high - 1]

def encoded(kind, clock_ms, seed, deny_oom, parts):
    if kind == 4:
        return encode_ended(clock_ms, parts)
    return encode_payload(clock_ms, seed, deny_oom, [
        encode_part(*head, [mark(count, proto) for count, proto, _ in sent], [data for _, _, data in sent])
        for *head, sent in parts
    ])

def whole(reply):
    return reply.whole() if hasattr(reply, "whole") else reply

def state(applier, founding):
    if founding:
        return encode(applier.topology)
    digesting = Digesting(applier)
    while not digesting.finished:
        digesting.step(1000)
    return digesting.hexdigest.encode()

while header := sys.stdin.buffer.read(4):
    size, = struct.unpack("<I", header)
    proposals, every, founding = msgspec.msgpack.decode(sys.stdin.buffer.read(size))
    log, made = Log(), []
    if founding:
        applier = TopologyApplier(decode(founding), log)
    else:
        applier = Applier(Keyspace(HashEngine(), range(16384), (0, 0, 0)), log)
    for index, proposal in enumerate(proposals, start=1):
        data = encoded(*proposal)
        log.append(Entry(1, index, proposal[0], data))
        answers = applier.apply_slice(index, 1)
        answers = [each if isinstance(each, tuple) else msgspec.structs.astuple(each) for each in answers]
        answers = [(*batch, list(map(whole, replies))) for *batch, replies in answers]
        setattr(applier.keyspace, digest_flag, False)
        taken = index % every == 0 or index == len(proposals)
        made.append([proposal[0], data, answers, state(applier, founding) if taken else b""])
    reply = msgspec.msgpack.encode(made)
    sys.stdout.buffer.write(struct.pack("<I", len(reply)) + reply)
    sys.stdout.buffer.flush()
"""
"""A string, so that renaming today's code does not change it: all names are those of the release."""


class EntryRecorder:
    """The process; a context manager."""

    def __init__(
        self, installed: Path, number: str = "0.1", *, memory_bytes_max: int = 0, in_c: bool = False
    ) -> None:
        """Since release 0.4, entries can carry `memory_bytes_max`, the memory that a request may need."""
        environment = {**os.environ, **release.settings(installed), "REDRAFT_PURE": "1"}
        if in_c:
            release.build(installed)
            del environment["REDRAFT_PURE"]
        self._process = subprocess.Popen(
            [sys.executable, "-P", "-c", _RECORD_ENTRIES, number, str(memory_bytes_max)],
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        with self._process as process:
            assert process.stdin is not None
            process.stdin.close()

    def record(
        self, name: str, proposals: Sequence[Proposal], every: int, founding: bytes = b""
    ) -> RecordedLog:
        """Encode and apply proposals; record the state after each `every` entries and after the last one."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        request = msgspec.msgpack.encode([proposals, every, founding])
        self._process.stdin.write(struct.pack("<I", len(request)) + request)
        self._process.stdin.flush()
        (size,) = struct.unpack("<I", self._process.stdout.read(4))
        entries = msgspec.msgpack.decode(self._process.stdout.read(size), type=list[Applied])
        return RecordedLog(name, founding, entries)
