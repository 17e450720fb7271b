"""The cluster's users as data, and the command that changes them.

The node that gets an ACL command works out the new records (`redraft.commands.acl`), and they replace the old
ones if no user has changed in the meantime.  So no entry holds a password, and applying one does not depend
on the commands that a release knows.  Field names are part of the stored format, as in
`redraft.topology.records`.
"""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec.structs import replace

from redraft.base.apply_format import Format

DEFAULT_USER: Final = b"default"
READ: Final[Format] = 1
WRITE: Final[Format] = 2
CONFLICT: Final = "The users were changed meanwhile."


class SelectorRecord(msgspec.Struct, frozen=True, omit_defaults=True):
    """An ACL selector: a set of allowed commands, and the keys, channels and databases that they may use."""

    all_commands: bool = False
    """Whether the ACL command rules start from all commands allowed, rather than from none."""
    commands: tuple[bytes, ...] = ()
    """The ACL command rules, such as `+@read` and `-config|set`, in lower case.  Later rules win."""
    all_keys: bool = False
    keys: tuple[tuple[bytes, int], ...] = ()
    """The allowed key patterns, each with the permission READ, WRITE or both."""
    all_channels: bool = False
    channels: tuple[bytes, ...] = ()
    databases: tuple[int, ...] | None = None
    """The allowed databases in ascending order, or None for all."""


class UserRecord(msgspec.Struct, frozen=True, omit_defaults=True):
    """A user, who may do what any one of the selectors allows; the first is the root selector."""

    name: bytes
    enabled: bool = False
    nopass: bool = False
    password_hashes: tuple[bytes, ...] = ()
    """The SHA-256 hashes of the user's passwords, in hexadecimal."""
    sanitize_payload: bool = True
    """Redis's sanitize-payload flag, which is only displayed because RESTORE checks every payload."""
    selectors: tuple[SelectorRecord, ...] = (SelectorRecord(),)
    created: int = 0
    """The ACL version that added the user, which distinguishes it from a deleted user of the same name."""


EVERYTHING: Final = SelectorRecord(all_commands=True, all_keys=True, all_channels=True)
OPEN_DEFAULT: Final = UserRecord(DEFAULT_USER, enabled=True, nopass=True, selectors=(EVERYTHING,))


class AclRecord(msgspec.Struct, frozen=True, omit_defaults=True):
    """All users, sorted by name; `version` counts the changes."""

    version: int
    users: tuple[UserRecord, ...]
    is_open: bool
    """Whether nodes let the default user in without asking the topology group."""
    secret: str = ""
    """The secret that the cluster has generated for its nodes, if any.  It never changes."""


INITIAL_ACL: Final = AclRecord(0, (OPEN_DEFAULT,), is_open=True)


class ChangeUsers(msgspec.Struct, frozen=True, omit_defaults=True, tag="change_users"):
    """Add, replace and delete users; refused with CONFLICT unless `version` is the current one."""

    version: int
    put: tuple[UserRecord, ...]
    delete: tuple[bytes, ...]
    is_open: bool
    secret: str = ""


def change_users(acl: AclRecord, command: ChangeUsers) -> AclRecord:
    """Return the next version of the ACL, with the command's users added, replaced and deleted."""
    version = acl.version + 1
    users = {user.name: user for user in acl.users}
    for name in command.delete:
        users.pop(name, None)
    for user in command.put:
        users[user.name] = replace(user, created=users[user.name].created if user.name in users else version)
    ordered = tuple(users[name] for name in sorted(users))
    return AclRecord(version, ordered, command.is_open, acl.secret or command.secret)
