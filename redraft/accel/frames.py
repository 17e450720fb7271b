"""Encodes and decodes the frequent frames between peers in C (`native/frames/`).

`encode` and `decode` of `redraft.node.transport.frames` are the specification, and handle all that C
declines: other types, large frames, and anything malformed.
"""

from __future__ import annotations

from typing import Any

from redraft.accel._frames import append_frame, configure, decode_frames

Layout = tuple[int, type[Any], str, tuple[str, ...]]
"""A frame's layout: its type code, its message class, a format letter per field, and the field names.

The letters `Q`, `I`, `B` and `?` are as in `struct`.  The last field may also be `b` (the rest of the frame
as bytes), `r` (replies), or `e` (log entries, numbered on from the index in the second field).
"""


__all__ = ["Layout", "append_frame", "configure", "decode_frames"]
