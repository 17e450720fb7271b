"""The options of SET, GETEX and MSETEX: conditions and expiry times."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final, NamedTuple

from redraft.base.resp import CommandError
from redraft.commands import arguments
from redraft.commands.arguments import INT64_MAX
from redraft.commands.context import Context
from redraft.commands.errors import SYNTAX, invalid_expire_time
from redraft.commands.strings.comparisons import COMPARISONS

EXPIRY: Final = frozenset((b"ex", b"px", b"exat", b"pxat"))
WITH_ARGUMENT: Final = EXPIRY | COMPARISONS

OF_GETEX: Final = EXPIRY | {b"persist"}
OF_MSETEX: Final = EXPIRY | {b"keepttl", b"nx", b"xx"}
OF_OLDER_SET: Final = OF_MSETEX | {b"get"}
"""The options that SET accepts before the gate `CONDITIONAL_SET`."""
OF_SET: Final = OF_OLDER_SET | COMPARISONS


class Options(NamedTuple):
    """The parsed options of SET, GETEX or MSETEX.  Option names are in lower case, or empty if absent."""

    condition: bytes
    """The condition for the write: NX, XX, IFEQ, IFNE, IFDEQ or IFDNE."""
    operand: bytes
    """The value or digest that the condition compares the key's value with."""
    expiry: bytes
    """The expiry option: EX, PX, EXAT, PXAT, KEEPTTL or PERSIST."""
    time: bytes
    get: bool

    def deadline_ms(self, ctx: Context, command: bytes) -> int | None:
        """Return the requested expiry time, or None.  Raises CommandError if it is out of range."""
        return deadline_ms(ctx, command, self.expiry, self.time) if self.expiry in EXPIRY else None


def parse(words: list[bytes], allowed: Collection[bytes]) -> Options:
    """Parse SET-style options, or raise CommandError.

    An option may be repeated, but different conditions or different expiry options cannot be combined.
    """
    condition = operand = expiry = time = b""
    get = False
    rest = iter(words)
    for word in rest:
        option = word.lower()
        argument = next(rest, None) if option in WITH_ARGUMENT else b""
        if argument is None or option not in allowed:
            raise CommandError(SYNTAX)
        if option == b"get":
            get = True
        elif option in {b"nx", b"xx"} or option in COMPARISONS:
            if condition not in {b"", option}:
                raise CommandError(SYNTAX)
            condition, operand = option, argument
        else:
            if expiry not in {b"", option}:
                raise CommandError(SYNTAX)
            expiry, time = option, argument
    return Options(condition, operand, expiry, time, get)


def deadline_ms(ctx: Context, command: bytes, unit: bytes, argument: bytes) -> int:
    """Convert EX, PX, EXAT or PXAT to a time on the group's clock.  Raises CommandError if out of range."""
    time = arguments.integer(argument)
    if unit in {b"ex", b"exat"}:
        time *= 1000
    is_relative = unit in {b"ex", b"px"}
    base_ms = ctx.now_ms if is_relative else 0
    if time <= 0 or time > INT64_MAX - base_ms:
        raise CommandError(invalid_expire_time(command))
    return time + base_ms if is_relative else ctx.from_unix(time)
