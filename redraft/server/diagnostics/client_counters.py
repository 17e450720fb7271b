"""The connection and network counters that INFO reports."""

from __future__ import annotations


class ClientCounters:
    """Connection and network totals since the node started, or since the last CONFIG RESETSTAT."""

    def __init__(self, now_ms: float) -> None:
        self.reset(now_ms)

    def reset(self, now_ms: float) -> None:
        self.bytes_in = self.bytes_out = self.peak_bytes = 0
        self.accepted = self.rejected = self.failed_handshakes = 0
        self.disconnected_for_output = self.disconnected_for_input = self.evicted_clients = 0
        self._sampled = (now_ms, 0, 0, 0)
        self.rates = (0, 0.0, 0.0)  # Commands, KiB received and KiB sent, each per second.

    def sample(self, now_ms: float, commands: int, used_bytes: int) -> None:
        """Update the per-second rates and the node's peak memory use."""
        then_ms, commands_before, bytes_in, bytes_out = self._sampled
        seconds = max(now_ms - then_ms, 1.0) / 1000
        self._sampled = (now_ms, commands, self.bytes_in, self.bytes_out)
        self.rates = (
            round((commands - commands_before) / seconds),
            (self.bytes_in - bytes_in) / 1024 / seconds,
            (self.bytes_out - bytes_out) / 1024 / seconds,
        )
        self.peak_bytes = max(self.peak_bytes, used_bytes)
