"""The zone that a node reports to clients."""

from __future__ import annotations

import pytest

from tests.support.server.harness import Site, request


@pytest.mark.parametrize(("locality", "zone"), [("region=eu,zone=1a", "1a"), ("ozone=a", ""), ("", "")])
def test_zone_is_reported_as_by_valkey(locality: str, zone: str) -> None:
    """INFO always has the field.  HELLO has it last, and only if it is not empty."""
    with Site(locality=locality) as site:
        for client in map(site.client, site.front.ports):
            assert f"\navailability_zone:{zone}\r".encode() in client.ask("INFO", "server")
            assert client.ask("CONFIG", "GET", "availability-zone") == request("availability-zone", zone)
            hello = client.ask("HELLO", "3")
            assert hello.startswith(b"%8" if zone else b"%7")
            assert hello.endswith(request("availability_zone", zone)[4:]) == bool(zone)
