from collections.abc import Sequence
from typing import Any

from redraft.accel.frames import Layout

def configure(layouts: Sequence[Layout], entry: type[Any], bytes_max: int, /) -> None:
    """Register the frame layouts and the log entry class.  `bytes_max` caps frame and buffer sizes."""

def append_frame(buffer: bytearray, group: int, message: object, /) -> bool:
    """Append a message's frame to the buffer and return True, or decline by returning False."""

def decode_frames(data: bytes, start: int, messages: list[Any], /) -> int:
    """Decode frames at `start` into (group, message) pairs.  Return the offset of the first not decoded."""
