"""A restore, like a standby, keeps the limits of its users."""

from unittest.mock import MagicMock, patch

import pytest

from redraft.commands.acl.categories import known_since
from redraft.commands.acl.rules import apply_rules, new_user
from redraft.tools.backup import restore
from redraft.tools.backup.manifest import BackupError
from redraft.tools.transfer.rehearsal import Capacity

USER = apply_rules(new_user(b"app"), b"on ~* +@all db=1,2 (+get resetdbs)".split())


def test_databases_are_restored():
    [rules] = restore._rules_in_parts(USER)
    assert apply_rules(new_user(USER.name), rules) == USER


def test_cluster_that_would_refuse_the_rules_is_not_flushed():
    state = MagicMock()
    state.topology.acl.users = [apply_rules(USER, [b"+hexpire"])]
    with (
        patch.object(restore, "Client") as client,
        patch.object(Capacity, "of", return_value=Capacity(semantics=known_since(b"hexpire") - 1)),
        pytest.raises(BackupError, match="hexpire', which is too new"),
    ):
        restore.restore(state, MagicMock(), flushes=True, with_configuration=True, reporter=MagicMock())
    assert not client.return_value.__enter__.return_value.mock_calls
