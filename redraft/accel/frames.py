"""Encodes and decodes the frequent frames between peers in C (`native/frames/`).

`encode` and `decode` of `redraft.node.transport.frames` are the specification, and handle all that C
declines: other types, large frames, and anything malformed.  So the Python versions here decline everything.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from redraft.accel.native import NATIVE

Layout = tuple[int, type[Any], str, tuple[str, ...]]
"""The type of a frame, the class of its message, a letter for each field, and the names of the fields.

The letters are `Q`, `I`, `B` and `?` as in `struct`.  The last field may also be `b`, bytes up to the end of
the frame; `r`, replies; or `e`, log entries that follow the index in the second field.
"""


def configure_python(_layouts: Sequence[Layout], _entry: type[Any], _bytes_max: int, /) -> None:
    """Say which frames to handle, and the class of log entries; `bytes_max` limits frames and buffers."""


def append_frame_python(_buffer: bytearray, _group: int, _message: object, /) -> bool:
    """Append the frame of a message, and return True; or leave the buffer as it is."""
    return False


def decode_frames_python(_data: bytes, start: int, _messages: list[Any], /) -> int:
    """Append (group, message) for frames from `start` on; return where the first other frame begins."""
    return start


if TYPE_CHECKING or NATIVE is None:
    configure, append_frame, decode_frames = configure_python, append_frame_python, decode_frames_python
else:
    from redraft.accel._frames import append_frame, configure, decode_frames

__all__ = ["Layout", "append_frame", "configure", "decode_frames"]
