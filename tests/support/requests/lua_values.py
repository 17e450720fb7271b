"""Generated Lua expressions."""

from __future__ import annotations

import re
from random import Random

NUMBERS = "0 1 -1 3.99 -2.5 0.1 31 127 128 -33 -129 255 65536 2^31 -2^31-1 2^32+5 2^53 1e15 1e-7"
SCALARS = (
    *NUMBERS.split(), "1/0", "-2^63", "1e300", "nil", "true", "false", "cjson.null", "type", "ARGV[1]",
    "KEYS[2]", "''", "'12'", "'two words'", r"'\r\n\"/\\\127\200'", "('x'):rep(40)", "('y'):rep(300)",
)  # fmt: skip
TABLES = (
    "{}", "{V}", "{V, V, V}", "{ok=V}", "{err=V}", "{double=V}", "{big_number=V}", "{map={k=V}}", "{[3]=V}",
    "{set={[7]=V}}", "{verbatim_string={format='txt', string=V}}", "{[20]=V}", "{[1.5]=V}",
)  # fmt: skip
CHOICES = {
    "N": NUMBERS.split(),
    "C": ("call", "pcall"),
    "K": ("KEYS[1]", "KEYS[2]", "'c'"),
    "F": ("b", "B", ">h", "H", "<i3", "I", ">l", "f", ">d", "!4i", "!xd", "s", "c1", "q"),
    "J": ("", " ", "[", "]", "{", "}", ",", ":", "1", "-2.5e1", "0x1f", "null", "true", "tru", '"', '"a\\n"',
          r'"\u00e9\u20ac\ud83d\ude00"', r'"\ud83d"', r'"\x"', "-"),
}  # fmt: skip


def value(rng: Random, depth: int = 0) -> str:
    """Return a Lua expression."""
    if depth == 3 or rng.random() < 0.55:
        return rng.choice(SCALARS)
    return re.sub("V", lambda _: value(rng, depth + 1), rng.choice(TABLES))


SPARSE = "{1, 2, 3, 4, [5] = 5, " + ", ".join(f"[{5 * 2**power}] = 0" for power in range(1, 28)) + "}"
"""A table with 32 keys, whose length is 671,088,640."""
