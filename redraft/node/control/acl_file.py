"""Reads and writes the ACL users in a node's configuration: `aclfile`, `user` lines and `requirepass`.

    line = "user" name { rule } [ "#" comment ]  |  "#" comment

Error messages are logged, so they identify lines and rules by number instead of quoting them.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from redraft.base.configuration.config import Config
from redraft.base.configuration.config_loader import read_password, read_text
from redraft.base.errors import ConfigError
from redraft.base.files import replace_file
from redraft.base.limits import ACL_BYTES_MAX
from redraft.base.resp import CommandError
from redraft.commands.acl.rules import apply_rules, describe, new_user, with_password
from redraft.topology.users import DEFAULT_USER, OPEN_DEFAULT, UserRecord

Users = dict[bytes, UserRecord]
TOO_LARGE: Final = f"All users together may take {ACL_BYTES_MAX // 1024} KB"
_INVISIBLE: Final = re.compile("[\xa0\u2000-\u200b\u2028\u2029\u202f\u3000\ufeff]")


def configured_users(config: Config) -> Users | None:
    """Return the users that the configuration defines, or None if it has none.  Raises ConfigError."""
    password, path = config.requirepass, config.aclfile
    if not password and config.requirepass_file is not None:
        password = read_password(config.requirepass_file)
    users = _users_in(
        (line.place, [b"user", *(word.encode(errors="surrogateescape") for word in line.words)])
        for line in config.user_lines
    )
    if path is not None and users:
        raise ConfigError(
            f"{config.user_lines[0].place}: move the users to the aclfile, or remove that line."
        )
    if path is not None:
        users = _parse(read_text(path, "The ACL file"), path)
    elif not password and all(describe(user) == describe(OPEN_DEFAULT) for user in users.values()):
        # Redis's CONFIG REWRITE always writes the unrestricted default user, so that line means nothing.
        return None
    if not users and not password:  # A file left empty by a failed copy must not disable authentication.
        raise ConfigError(
            f"The ACL file {path} has no users: to let everybody in, "
            "write `user default on nopass ~* &* +@all`."
        )
    default = users.setdefault(DEFAULT_USER, OPEN_DEFAULT)
    if password and not default.password_hashes:
        users[DEFAULT_USER] = with_password(default, password.encode(errors="surrogateescape"))
    if is_too_large(users):
        raise ConfigError(f"{TOO_LARGE}: {path or config.file} has more.")
    return users


def is_too_large(users: Users) -> bool:
    """Return whether the encoded users exceed the space that the topology allows for them."""
    return len(msgspec.msgpack.encode(list(users.values()))) > ACL_BYTES_MAX


def _parse(text: str, path: Path) -> Users:
    lines = enumerate(map(bytes.split, text.encode().splitlines()), start=1)
    return _users_in(
        (f"{path}:{number}", words[: words.index(b"#")] if b"#" in words else words)
        for number, words in lines
        if words and not words[0].startswith(b"#")
    )


def _users_in(lines: Iterable[tuple[str, list[bytes]]]) -> Users:
    """Parse `user` lines, each given with its location for error messages.  Raises ConfigError."""
    users: Users = {}
    for place, words in lines:
        try:
            user = _parse_user(words)
        except (CommandError, ValueError) as wrong:
            raise ConfigError(f"{place}: {str(wrong).removeprefix('ERR ')}.") from None
        if users.setdefault(user.name, user) is not user:
            raise ConfigError(f"{place}: an earlier line has the same user; keep one of them.")
    return users


def _parse_user(words: list[bytes]) -> UserRecord:
    if found := _INVISIBLE.search(b" ".join(words).decode(errors="replace")):
        raise ValueError(f"the line has the invisible character U+{ord(found[0]):04X}; use plain spaces")
    if words[0].lower() != b"user" or len(words) < 2:
        raise ValueError("a line must start with `user NAME`, or with # for a comment")
    return apply_rules(new_user(words[1]), words[2:])


def save_users(users: Iterable[UserRecord], path: Path) -> None:
    """Replace an ACL file atomically.  Raises ConfigError on failure."""
    content = b"".join(_line(user, path) + b"\n" for user in users)
    try:
        replace_file(path.resolve(), content)
    except OSError as error:
        raise ConfigError(f"The ACL file {path} can't be written: {error.strerror}.") from None


def _line(user: UserRecord, path: Path) -> bytes:
    """Format a user as a line of an ACL file.

    The format has no quoting, so this raises ConfigError if the line would not parse back to the same user.
    """
    line = describe(user)
    with suppress(ConfigError, UnicodeDecodeError):
        if [describe(each) for each in _parse(line.decode(), path).values()] == [line]:
            return line
    name = user.name.decode(errors="replace")
    raise ConfigError(f"The user '{name}' has a name or rules that an ACL file can't hold.")
