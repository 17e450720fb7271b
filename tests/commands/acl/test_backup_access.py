"""Who may administer the cluster may not therefore read its data."""

from __future__ import annotations

import pytest

from redraft.commands.acl.permissions import User
from redraft.commands.acl.rules import apply_rules, new_user


@pytest.mark.parametrize("subcommand", [b"BACKUP-READ", b"BACKUP-LOG", b"BACKUP-SEND"])
def test_a_backup_needs_read_access_to_all_keys(subcommand: bytes) -> None:
    def is_allowed(keys: bytes) -> bool:
        user = User(apply_rules(new_user(b"operator"), [b"+@redraft", keys]))
        url = [b"s3://bucket"] * (subcommand == b"BACKUP-SEND")
        return user.check([b"REDRAFT", subcommand, b"name", b"1", b"1", b"1", *url], 0) is None

    assert list(filter(is_allowed, [b"resetkeys", b"~app:*", b"%W~*", b"%R~*", b"~*"])) == [b"%R~*", b"~*"]
