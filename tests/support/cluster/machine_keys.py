"""The keys that the tests of machines write and read back."""

from __future__ import annotations

from tests.support.cluster.machines import Machine

KEYS = {f"key:{number}": str(number) for number in range(200)}


def read_keys(machine: Machine) -> dict[str, str]:
    with machine.client() as client:
        return dict(zip(KEYS, client.mget(list(KEYS)), strict=True))
