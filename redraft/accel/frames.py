"""Encodes and decodes the frequent frames between peers in C (`native/frames/`).

`encode` and `decode` of `redraft.node.transport.frames` are the specification, and handle all that C
declines: other types, large frames, and anything malformed.  So the Python versions here decline everything.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from redraft.accel.native import NATIVE

Layout = tuple[int, type[Any], str, tuple[str, ...]]
"""A frame's layout: its type code, its message class, a format letter per field, and the field names.

The letters `Q`, `I`, `B` and `?` are as in `struct`.  The last field may also be `b` (the rest of the frame
as bytes), `r` (replies), or `e` (log entries, numbered on from the index in the second field).
"""


def configure_python(_layouts: Sequence[Layout], _entry: type[Any], _bytes_max: int, /) -> None:
    """Register the frame layouts and the log entry class.  `bytes_max` caps frame and buffer sizes."""


def append_frame_python(_buffer: bytearray, _group: int, _message: object, /) -> bool:
    """Append a message's frame to the buffer and return True, or decline by returning False."""
    return False


def decode_frames_python(_data: bytes, start: int, _messages: list[Any], /) -> int:
    """Decode frames at `start` into (group, message) pairs.  Return the offset of the first not decoded."""
    return start


if TYPE_CHECKING or NATIVE is None:
    configure, append_frame, decode_frames = configure_python, append_frame_python, decode_frames_python
else:
    from redraft.accel._frames import append_frame, configure, decode_frames

__all__ = ["Layout", "append_frame", "configure", "decode_frames"]
