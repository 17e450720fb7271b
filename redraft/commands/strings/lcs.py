"""LCS: the longest common subsequence of two strings, the same one that Redis chooses.

Redis fills the table L(i, j) of the classic recurrence and walks back from its end: diagonally where the
bytes are equal, otherwise up if L(i-1, j) > L(i, j-1), else left.  Here a row is one big integer whose clear
bit j means that L(i, j+1) = L(i, j) + 1 (Hyyro 2004).  So a row costs a few operations on as many bits as the
second string has bytes. These bits are enough for the walk: where the bytes differ, L(i-1, j) > L(i, j-1)
exactly if row i increases at j.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from redraft.base.apply_format import LCS_BYTES_MAX, LCS_CELLS_MAX
from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.context import Context
from redraft.commands.reply import array, bulk, integer, mapping
from redraft.commands.strings.string_commands import find_string

_TOO_BIG: Final = b"ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len"


class Match(NamedTuple):
    """A common run of bytes: its start in each string, and its length."""

    first: int
    second: int
    length: int


def rows(first: bytes, second: bytes) -> list[int]:
    """Return the rows of the LCS table as bit vectors, starting with the row for an empty prefix."""
    width = (1 << len(second)) - 1
    masks = dict.fromkeys(first, 0)
    for position, byte in enumerate(second):
        if byte in masks:
            masks[byte] |= 1 << position
    row = width
    table = [row]
    for byte in first:
        common = row & masks[byte]
        row = ((row + common) | (row - common)) & width
        table.append(row)
    return table


def matches(first: bytes, second: bytes) -> list[Match]:
    """Return the runs of the longest common subsequence, the last one first."""
    table = rows(first, second)
    i, j = len(first), len(second)
    runs = []
    length = 0
    while i and j:
        if first[i - 1] == second[j - 1]:
            i, j, length = i - 1, j - 1, length + 1
            continue
        if length:
            runs.append(Match(i, j, length))
            length = 0
        if table[i] >> (j - 1) & 1:
            j -= 1
        else:
            i -= 1
    if length:
        runs.append(Match(i, j, length))
    return runs


def lcs(ctx: Context, args: list[bytes]) -> bytes:
    """LCS key1 key2 [LEN] [IDX] [MINMATCHLEN len] [WITHMATCHLEN]."""
    try:
        first, second = ((find_string(ctx, key, LCS_BYTES_MAX) or (b"", b""))[1] for key in args[1:3])
    except CommandError:
        raise CommandError(b"ERR The specified keys must contain string values") from None
    given, length_min = set(), 0
    for option, argument in arguments.options(args[3:], b"minmatchlen", b"len idx withmatchlen"):
        given.add(option)
        if option == b"minmatchlen":
            length_min = arguments.integer(argument)
    if b"len" in given and b"idx" in given:
        raise CommandError(b"ERR If you want both the length and indexes, please just use IDX.")
    cells = (len(first) + 1) * (len(second) + 1)
    if cells > LCS_CELLS_MAX or len(first) + len(second) > LCS_BYTES_MAX:
        raise CommandError(_TOO_BIG)
    ctx.keyspace.budget.spend(cells // 128 + 8 * (len(first) + len(second)) + len(second) ** 2 // 1024)
    if b"len" in given:
        return integer(len(second) - rows(first, second)[-1].bit_count())
    runs = matches(first, second)
    if b"idx" not in given:
        return bulk(b"".join(first[match.first :][: match.length] for match in reversed(runs)))
    ranges = [
        array([
            array([integer(match.first), integer(match.first + match.length - 1)]),
            array([integer(match.second), integer(match.second + match.length - 1)]),
            *([integer(match.length)] if b"withmatchlen" in given else []),
        ])
        for match in runs
        if match.length >= length_min
    ]  # fmt: skip
    total = sum(match.length for match in runs)
    return mapping(ctx.proto, [(bulk(b"matches"), array(ranges)), (bulk(b"len"), integer(total))])
