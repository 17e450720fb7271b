"""Reads and writes the ACL users in a node's configuration: `aclfile`, `user` lines and `requirepass`.

    line = "user" name { rule } [ "#" comment ]  |  "#" comment

Error messages are logged, so they identify lines and rules by number instead of quoting them.

A machine keeps the configured users that it has last applied in its data directory, as a MessagePack list of
their records.  A start applies only what has changed since, so it doesn't undo changes made with commands.
"""

from __future__ import annotations

import hmac
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from redraft.base.configuration.config import Config
from redraft.base.configuration.config_loader import read_password, read_text
from redraft.base.errors import ConfigError
from redraft.base.files import replace_file
from redraft.base.limits import ACL_BYTES_MAX
from redraft.base.resp import CommandError
from redraft.commands.acl.permissions import User
from redraft.commands.acl.rules import apply_rules, describe, hash_password, new_user, with_password
from redraft.topology.users import DEFAULT_USER, OPEN_DEFAULT, UserRecord

Users = dict[bytes, UserRecord]
TOO_LARGE: Final = f"All users together may take {ACL_BYTES_MAX // 1024} KB"
_INVISIBLE: Final = re.compile("[\xa0\u2000-\u200b\u2028\u2029\u202f\u3000\ufeff]")
_PARTS: Final = (("enabled",), ("nopass", "password_hashes"), ("sanitize_payload",), ("selectors",))
"""The fields of a user that a changed configuration replaces together."""

_Lines = list[tuple[str, list[bytes]]]
"""The words of `user` lines, each with its location for error messages."""


def configured_users(config: Config) -> Users | None:
    """Return the users that the configuration defines, or None if it has none.  Raises ConfigError."""
    return read_users(config)[0]


def read_users(config: Config) -> tuple[Users | None, tuple[bytes, ...]]:
    """Return the configured users, and those passwords of users with full access that aren't just hashes."""
    text, path = config.requirepass, config.aclfile
    if not text and config.requirepass_file is not None:
        text = read_password(config.requirepass_file)
    password = text.encode(errors="surrogateescape")
    lines = [
        (line.place, [b"user", *(word.encode(errors="surrogateescape") for word in line.words)])
        for line in config.user_lines
    ]
    if path is not None and lines:
        raise ConfigError(f"{lines[0][0]}: move the users to the aclfile, or remove that line.")
    if path is not None:
        lines = _lines(read_text(path, "The ACL file"), path)
    users = _users_in(lines)
    if not (path or password) and all(describe(user) == describe(OPEN_DEFAULT) for user in users.values()):
        # Redis's CONFIG REWRITE always writes the unrestricted default user, so that line means nothing.
        return None, ()
    if not users and not password:  # A file left empty by a failed copy must not disable authentication.
        raise ConfigError(
            f"The ACL file {path} has no users: to let everybody in, "
            "write `user default on nopass ~* &* +@all`."
        )
    default = users.setdefault(DEFAULT_USER, OPEN_DEFAULT)
    if password and not default.password_hashes:
        users[DEFAULT_USER] = with_password(default, password)
    if is_too_large(users):
        raise ConfigError(f"{TOO_LARGE}: {path or config.file} has more.")
    hashes = set(administrator_hashes(users))
    passwords = (password, *(word[1:] for _, words in lines for word in words if word.startswith(b">")))
    return users, tuple(each for each in passwords if hash_password(each) in hashes)


def is_open(users: Users) -> bool:
    """Return whether everybody may do everything without a login."""
    default = User(users[DEFAULT_USER])
    return default.needs_no_password and default.may_do_everything


def administrator_hashes(users: Users) -> Iterator[bytes]:
    """Yield the password hashes of the users that may do everything."""
    for user in users.values():
        if user.enabled and User(user).may_do_everything:
            yield from user.password_hashes


def fingerprint(users: Users, key: bytes) -> str:
    """Return a value that is the same for the same users, and that only those who know them can compute."""
    return hmac.digest(key, b"\n".join(sorted(map(describe, users.values()))), "sha256").hex()


def with_edits(users: Users, old: Users, new: Users) -> Users:
    """Return `users` with what differs between two configurations, such as one user's password.

    The default user never ceases to need a password, because a setting may have been lost by accident.
    """
    old = {DEFAULT_USER: OPEN_DEFAULT} | old
    edited = {name: user for name, user in users.items() if name in new or name not in old}
    for name, user in new.items():
        if name in old and name in users:
            parts = (part for part in _PARTS if any(getattr(user, f) != getattr(old[name], f) for f in part))
            edited[name] = replace(users[name], **{f: getattr(user, f) for part in parts for f in part})
        elif user != old.get(name):
            edited[name] = user
    if User(edited[DEFAULT_USER]).needs_no_password and not User(users[DEFAULT_USER]).needs_no_password:
        edited[DEFAULT_USER] = users[DEFAULT_USER]
    return edited


def read_applied(path: Path) -> Users | None:
    """Return the users that were last applied, or None if there is no record.  Raises OSError."""
    try:
        return {user.name: user for user in msgspec.msgpack.decode(path.read_bytes(), type=list[UserRecord])}
    except FileNotFoundError:
        return None
    except msgspec.MsgspecError:
        return {}  # Applying all settings again is safer than ignoring a new password.


def save_applied(path: Path, users: Users) -> None:
    """Record that these configured users have been applied.  Raises OSError."""
    replace_file(path, msgspec.msgpack.encode(list(users.values())))


def is_too_large(users: Users) -> bool:
    """Return whether the encoded users exceed the space that the topology allows for them."""
    return len(msgspec.msgpack.encode(list(users.values()))) > ACL_BYTES_MAX


def _lines(text: str, path: Path) -> _Lines:
    lines = enumerate(map(bytes.split, text.encode().splitlines()), start=1)
    return [
        (f"{path}:{number}", words[: words.index(b"#")] if b"#" in words else words)
        for number, words in lines
        if words and not words[0].startswith(b"#")
    ]


def _users_in(lines: _Lines) -> Users:
    """Parse `user` lines.  Raises ConfigError."""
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


def save_users(users: Iterable[UserRecord], path: Path) -> Users:
    """Replace an ACL file atomically, and return the users as it defines them.  Raises ConfigError."""
    content = b"".join(_line(user, path) + b"\n" for user in users)
    try:
        replace_file(path.resolve(), content)
    except OSError as error:
        raise ConfigError(f"The ACL file {path} can't be written: {error.strerror}.") from None
    return _users_in(_lines(content.decode(), path))


def _line(user: UserRecord, path: Path) -> bytes:
    """Format a user as a line of an ACL file.

    The format has no quoting, so this raises ConfigError if the line would not parse back to the same user.
    """
    line = describe(user)
    with suppress(ConfigError, UnicodeDecodeError):
        if [describe(each) for each in _users_in(_lines(line.decode(), path)).values()] == [line]:
            return line
    name = user.name.decode(errors="replace")
    raise ConfigError(f"The user '{name}' has a name or rules that an ACL file can't hold.")
