def now_ms() -> float:
    """Return monotonic time in milliseconds, including any time that the machine was suspended."""

def wall_ms() -> float:
    """Return the milliseconds since the Unix epoch."""
