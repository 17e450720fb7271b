"""Paths in a real S3 server behave like local ones."""

from __future__ import annotations

import random

import pytest

from redraft.storage.archive.frames import Frame, Kind, frames_of
from redraft.storage.archive.locations import delete_tree, list_files, location_of, read_ahead


@pytest.mark.parametrize("name", ["plain", "a b+c%20d%", "ü日本?x=1#y&<z>", "[*]{~}'\":@"])
def test_objects_keep_their_names(s3_url, name):
    root, path = location_of(s3_url), location_of(f"{s3_url}/{name}/{name}")
    assert (path.exists(), root.is_dir(), root.iterdir()) == (False, False, [])
    with pytest.raises(FileNotFoundError):
        path.read_bytes()
    for _ in range(2):
        path.write_bytes(b"one", exclusive=True)
    with pytest.raises(FileExistsError):
        path.write_bytes(b"two", exclusive=True)
    assert (root.iterdir(), list_files(root), path.name) == ([path.parent], [path], name)
    assert (root.is_dir(), root.is_file(), path.is_dir(), path.is_file()) == (True, False, False, True)
    assert path.read_bytes() == b"one"
    delete_tree(root)
    assert not list_files(root)


def test_frames_are_read_across_blocks(s3_url):
    root, bodies = location_of(s3_url), [random.randbytes(size) for size in (0, 5_000_000, 7, 2_000_000)]
    (root / "empty").write_bytes(b"")
    (root / "full").write_bytes(b"".join(Frame(Kind.KEYS, body).encode() for body in bodies))
    assert [frame.read() for path in read_ahead(list_files(root)) for frame in frames_of(path)] == bodies
