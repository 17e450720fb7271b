"""Renders metrics in Prometheus's text format, in chunks, because a node may have thousands of groups."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import accumulate, chain, islice
from typing import Any, Final, NamedTuple

from prometheus_client import Metric, generate_latest
from prometheus_client.registry import Collector
from prometheus_client.samples import Sample

from redraft.base.histogram import BUCKETS, Histogram

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"
PIECE_SAMPLES: Final = 100
FIRST_BUCKET: Final = 7
"""The index of the first exported histogram bucket, which counts all durations up to 128 microseconds."""


class Family(NamedTuple):
    """A Prometheus metric family.  `samples` may be consumed while the node runs, so it must read a copy."""

    name: str
    kind: str
    description: str
    samples: Iterable[Sample]


def single(name: str, description: str, value: float | None, **labels: str) -> Family:
    """Return a metric with one sample, or with none if `value` is None.

    The metric is a counter if its name ends in _total, and a gauge otherwise.
    """
    return Family(name, _kind(name), description, [] if value is None else [Sample(name, labels, value)])


def labelled(name: str, description: str, label: str, values: Mapping[Any, float]) -> Family:
    """Return a counter or gauge with one sample for each value of `label`."""
    samples = (Sample(name, {label: str(key)}, value) for key, value in values.items())
    return Family(name, _kind(name), description, samples)


def histograms(name: str, description: str, parts: Iterable[tuple[dict[str, str], Histogram]]) -> Family:
    """Return a histogram metric in seconds, with one series for each (labels, histogram) pair."""

    def samples() -> Iterator[Sample]:
        for labels, histogram in parts:
            sums, usec = list(accumulate(histogram.counts)), histogram.usec
            for bucket in range(FIRST_BUCKET, BUCKETS):
                bound = str(2**bucket / 1e6) if bucket < BUCKETS - 1 else "+Inf"
                yield Sample(f"{name}_bucket", labels | {"le": bound}, sums[bucket])
            yield Sample(f"{name}_sum", labels, usec / 1e6)
            yield Sample(f"{name}_count", labels, sums[-1])

    return Family(name, "histogram", description, samples())


def _kind(name: str) -> str:
    return "counter" if name.endswith("_total") else "gauge"


class _Piece(Collector):
    def __init__(self, family: Family, samples: Iterator[Sample]) -> None:
        self._metric = Metric(family.name.removesuffix("_total"), family.description, family.kind)
        self._metric.samples = list(islice(samples, PIECE_SAMPLES))

    def collect(self) -> list[Metric]:
        return [self._metric]


def with_label(family: Family, label: str, value: str) -> Family:
    """Return a copy of a metric with an extra label on every sample."""
    samples = (each._replace(labels=each.labels | {label: value}) for each in family.samples)
    return family._replace(samples=samples)


def merge(parts: Iterable[Mapping[str, bytes]]) -> bytes:
    """Merge the rendered metrics of several processes, keeping each metric's lines together."""
    pieces: dict[str, list[bytes]] = {}
    for part in parts:
        for name, text in part.items():
            alike = pieces.setdefault(name, [])
            alike.append(text.split(b"\n", 2)[2] if alike else text)
    return b"".join(chain.from_iterable(pieces.values()))


def render(families: Iterable[Family]) -> Iterator[bytes]:
    """Yield the exposition text in chunks.  Only a family's first chunk has the HELP and TYPE lines."""
    for family in families:
        samples = iter(family.samples)
        yield generate_latest(_Piece(family, samples))
        while text := generate_latest(_Piece(family, samples)).split(b"\n", 2)[2]:
            yield text
