"""A write with an uploaded argument, on a store that makes reads wait."""

from __future__ import annotations

from redraft.base.limits import LONG_REQUEST_BYTES
from tests.support.node.slow_stores import Site, fill


def test_the_request_is_freed_while_a_cache_miss_still_refers_to_the_frames_that_sent_it() -> None:
    with Site() as site:
        client = site.client()
        keys = fill(client, 20, "{b}" + "k" * 300 + "%d")
        site.checkpoint()
        for key in keys[:3]:
            assert client.call("APPEND", key, bytes(LONG_REQUEST_BYTES)) == LONG_REQUEST_BYTES + 1
            site.run(100)
