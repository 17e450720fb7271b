"""Lets libFuzzer, guided by the coverage of the C code, make the choices of `tests.support.storage.twins`.

`tests/fuzz.sh` builds the extension for it and runs this module.
"""

from __future__ import annotations

import sys
from io import BytesIO
from random import Random
from zlib import crc32

import atheris

from tests.support.storage import twins


class FuzzedRandom(Random):
    """Takes its bits from the fuzzer's input, and after its end from a generator that the input seeds."""

    def __init__(self, data: bytes) -> None:
        super().__init__(crc32(data[:4]))
        self._input = BytesIO(data)

    def getrandbits(self, bits: int) -> int:
        """See `random.Random.getrandbits`."""
        taken = self._input.read((bits + 7) // 8)
        return int.from_bytes(taken) % (1 << bits) if taken else super().getrandbits(bits)


def run(data: bytes) -> None:
    """Compare the twins once."""
    rng = FuzzedRandom(data)
    compare = twins.compare_commands if rng.randrange(16) else twins.compare_members
    compare(rng, rng.randint(1, 12))


if __name__ == "__main__":
    atheris.Setup(sys.argv, run)
    atheris.Fuzz()
