"""Parses node locality labels such as `region=eu,zone=a`, which list the widest tier first."""

from __future__ import annotations

import re
from typing import Final

from redraft.base.apply_format import Local
from redraft.base.errors import ConfigError

TIERS_MAX: Final[Local] = 8
NAME_CHARACTERS_MAX: Final[Local] = 63
_NAME: Final = re.compile(rf"[\w.-]{{1,{NAME_CHARACTERS_MAX}}}")


def parse_locality(text: str) -> str:
    """Return a locality in lower case and without spaces, so that equal ones compare equal.

    Raises ConfigError.
    """
    if not text.strip():
        return ""
    tiers = [[name.strip() for name in tier.split("=")] for tier in text.lower().split(",")]
    if not all(len(tier) == 2 and all(map(_NAME.fullmatch, tier)) for tier in tiers):
        raise ConfigError(
            f"{text!r} is not a locality: write KEY=VALUE,... as in region=eu,zone=a, each name of up to "
            f"{NAME_CHARACTERS_MAX} letters, digits, dots, dashes and underscores."
        )
    if len(tiers) > TIERS_MAX or len({key for key, _value in tiers}) < len(tiers):
        raise ConfigError(f"{text!r} is not a locality: give up to {TIERS_MAX} keys, each once.")
    return ",".join(map("=".join, tiers))


def tiers_of(locality: str) -> list[str]:
    """Return each `KEY=VALUE` of a parsed locality."""
    return locality.split(",") if locality else []


def zone_of(locality: str) -> str:
    """Return the value of the tier `zone`, or "" if there is none."""
    return dict(tier.split("=") for tier in tiers_of(locality)).get("zone", "")


def down_to_zone(locality: str) -> list[str]:
    """Return the tiers of a locality without those that are narrower than `zone`."""
    tiers = tiers_of(locality)
    return tiers[: next((at + 1 for at, tier in enumerate(tiers) if tier.startswith("zone=")), None)]


def is_within(locality: str, wanted: str) -> bool:
    """Return whether a locality includes every `KEY=VALUE` pair of `wanted`."""
    return set(tiers_of(wanted)) <= set(tiers_of(locality))
