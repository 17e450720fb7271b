"""The read view of the engine in memory; `test_engines` checks what it returns."""

from __future__ import annotations

import gc

from redraft.storage.engine.python_hash_engine import PythonHashEngine

SLOTS_FILLED = 50
KEYS = [b"%d" % number for number in range(60)]


def test_read_view_keeps_copies_that_the_garbage_collector_skips() -> None:
    """Copies are dicts of bytes: with lists the garbage collector paused for 15 to 30 ms."""
    engine = PythonHashEngine()
    for slot in range(SLOTS_FILLED):
        for key in KEYS:
            engine.put(slot, key, b"$1\r\nv\r\n")
    view = engine.open_read_view()
    before = {id(each) for each in gc.get_objects()}
    for slot in range(SLOTS_FILLED):  # a write to each copies it
        engine.put(slot, b"new", b"$1\r\nv\r\n")
    made = [each for each in gc.get_objects() if id(each) not in before]
    with_keys = [each for each in made if isinstance(each, list | tuple | dict) and KEYS[0] in each]
    assert not with_keys
    runs = view.read(SLOTS_FILLED * (len(KEYS) + 1))
    assert [run.slot for run in runs] == list(range(SLOTS_FILLED))
    assert all(sorted(run.keys) == sorted(KEYS) for run in runs)
    engine.close_read_view()
