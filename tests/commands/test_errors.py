"""Errors as clients get them: one line, with Redis 7.2's wording."""

from __future__ import annotations

from redraft.base.apply_format import PREVIEW_BYTES_MAX
from redraft.base.resp import CommandError, error
from redraft.commands.errors import unknown_command, unknown_subcommand


def test_error_is_one_line() -> None:
    """A line end at the end is left out, others become spaces: a client's words can't forge a reply."""
    assert error(b"ERR Unknown node x\r\n+OK\r\n") == b"-ERR Unknown node x  +OK\r\n"
    assert CommandError("ERR a\nb").reply == b"-ERR a b\r\n"


def test_error_can_be_raised_again() -> None:
    """As the exception that has the same reply."""
    assert CommandError.of(error(b"ERR syntax error")).reply == b"-ERR syntax error\r\n"


def test_errors_quote_arguments_as_redis_does() -> None:
    """Up to 128 bytes of the arguments together, each up to its first NUL."""
    assert unknown_command([b"a\0b", b"c\0d", b"e"]) == (
        b"ERR unknown command 'a', with args beginning with: 'c' 'e' "
    )
    long = b"x" * 2 * PREVIEW_BYTES_MAX
    assert unknown_command([long, long, b"e"]) == (
        b"ERR unknown command '%b', with args beginning with: '%b' " % ((long[:PREVIEW_BYTES_MAX],) * 2)
    )
    assert unknown_subcommand(b"xinfo", b"no\0thing") == b"ERR unknown subcommand 'no'. Try XINFO HELP."
