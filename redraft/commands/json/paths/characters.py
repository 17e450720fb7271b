"""Character classes for regular expressions that behave the same in every version of Python.

Categories come from Unicode 3.2, for which every Python release has a frozen table.  Case folding is limited
to the characters of that version, which Unicode's case pair stability policy protects from change.
"""

from __future__ import annotations

from typing import Final, NamedTuple
from unicodedata import ucd_3_2_0

CATEGORIES: Final = frozenset(
    group + kind
    for group, kinds in {
        "L": "ultmo", "M": "nce", "N": "dlo", "P": "cdseifo", "S": "mcko", "Z": "slp", "C": "cfon"
    }.items()
    for kind in ("", *kinds)
)  # fmt: skip


class Characters(NamedTuple):
    """A character class: the union of ranges, Unicode categories and other classes, or its complement."""

    ranges: str = ""
    """The class's ranges, as consecutive pairs of a first and a last character."""
    categories: tuple[str, ...] = ()
    subsets: tuple[Characters, ...] = ()
    is_negated: bool = False

    def has_any(self, variants: str) -> bool:
        """Return whether the class matches a character, given as a string of its case variants."""
        ranges = self.ranges
        found = any(subset.has_any(variants) for subset in self.subsets)
        for character in variants:
            found = (
                found
                or any(ranges[at] <= character <= ranges[at + 1] for at in range(0, len(ranges), 2))
                or ucd_3_2_0.category(character).startswith(self.categories)
            )
        return found != self.is_negated

    def steps(self) -> int:
        """Return the cost of testing one character against this class, in work steps."""
        return 4 + len(self.ranges) // 4 + sum(subset.steps() for subset in self.subsets)

    def negated(self) -> Characters:
        return self._replace(is_negated=not self.is_negated)


ANY: Final = Characters(is_negated=True)
NOT_NEWLINE: Final = Characters("\n\n", is_negated=True)
WORD: Final = Characters(categories=("L", "M", "Nd", "Nl", "Pc"))
ESCAPED: Final = {
    "d": Characters(categories=("Nd",)),
    "s": Characters("\t\r\x85\x85", categories=("Z",)),
    "w": WORD,
}
POSIX: Final = {
    "alnum": "09AZaz", "alpha": "AZaz", "ascii": "\x00\x7f", "blank": "\t\t  ", "cntrl": "\x00\x1f\x7f\x7f",
    "digit": "09", "graph": "!~", "lower": "az", "print": " ~", "punct": "!/:@[`{~", "space": "\t\r  ",
    "upper": "AZ", "word": "09AZaz__", "xdigit": "09AFaf",
}  # fmt: skip


def case_variants(character: str) -> str:
    """Return a character followed by its upper-case and lower-case variants."""
    variants = character
    if ucd_3_2_0.category(character) != "Cn":
        for other in (character.upper(), character.lower(), character.upper().lower()):
            if len(other) == 1 and other not in variants and ucd_3_2_0.category(other) != "Cn":
                variants += other
    return variants
