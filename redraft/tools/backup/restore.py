"""Restores a backup into a running cluster as an ordinary client, so any layout and engine will do."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial, reduce
from typing import Any, Final

from redraft.base.limits import ACL_RULES_MAX
from redraft.base.plurals import counted
from redraft.base.resp import CommandError
from redraft.commands.acl.rules import apply_rules, newer_rules, rules_of
from redraft.search.model.schema_parser import create_words
from redraft.tools.backup.manifest import BackupError
from redraft.tools.backup.state import BackupState
from redraft.tools.client import Client, Endpoint, Word
from redraft.tools.transfer.change_rules import add_rules, drop_rules
from redraft.tools.transfer.parallel_load import load_in_parallel
from redraft.tools.transfer.records import quoted
from redraft.tools.transfer.rehearsal import Capacity, Rehearsal, check_permissions
from redraft.tools.transfer.reporter import Reporter
from redraft.topology.change_rules import RuleTable
from redraft.topology.users import UserRecord

_AFTER_KEYS: Final = ("maxmemory", "notify_")
"""The prefixes of settings that are restored after the keys, to avoid evictions and notifications."""
_LAYOUT: Final = "controller_layout"
"""A setting that is never restored, because it protects the old cluster's replica placements."""


def check_is_empty(client: Client, verb: str = "Restore into") -> None:
    """Raise BackupError if the cluster has keys."""
    _name, databases = _call(client, "CONFIG", "GET", "databases")
    for database in range(int(databases)):
        if count := client.call_in(database, [("DBSIZE",)])[0]:
            raise BackupError(
                f"The cluster is not empty: database {database} has {counted(count, 'key')}. {verb} a "
                "new cluster, or use --flush to delete all keys in this one."
            )


def check_restorable(state: BackupState, reporter: Reporter) -> int:
    """Dry-run a restore and return the number of keys.  Raises RedraftError if no cluster could accept it."""
    check_users(state.topology.acl.users)
    with reporter.phase("verify", state.key_count, "keys") as meter:
        return Rehearsal(Capacity()).run(state.loadable(), meter.update)


def restored_settings(state: BackupState) -> dict[str, str]:
    """Return the cluster-wide settings that a restore brings back."""
    return {name: value for name, value in (state.topology.settings or {}).items() if name != _LAYOUT}


def restore(
    state: BackupState,
    endpoint: Endpoint,
    *,
    flushes: bool,
    with_configuration: bool,
    reporter: Reporter,
) -> int:
    """Restore the keys and definitions, and optionally the settings and users.  Return the key count."""
    settings = restored_settings(state) if with_configuration else {}
    users = state.topology.acl.users if with_configuration and state.topology.acl.version else ()
    check_users(users)
    with Client(endpoint) as client:
        capacity = Capacity.of(client, settings)
        if newer := newer_rules(users, capacity.semantics):
            raise BackupError(
                f"The backup has the ACL rule {quoted(min(newer))}, which is too new for the cluster: finish "
                "its upgrade first, or pass --data-only."
            )
        rehearsal = Rehearsal(capacity)
        with reporter.phase("verify", state.key_count, "keys") as meter:
            count = rehearsal.run(state.loadable(), meter.update)
        check_permissions(client, rehearsal.examples.values())
        if indexes := state.indexes():
            _call(client, "FT._LIST")  # A user who may not search fails here, before anything is deleted.
        if (change_rules := state.change_rules()).rules:
            _call(client, "CHANGES", "LIST")  # So does one who may not use change streams.
        if flushes:
            drop_rules(client, kept={})
            _call(client, "FLUSHALL")
            _call(client, "FUNCTION", "FLUSH")
        else:
            check_is_empty(client)
        _configure(client, settings, after_keys=False)
        with _without_eviction(client), reporter.phase("restore", count, "keys") as meter:
            load_in_parallel(client, state.loadable(), meter.update, are_distinct=True)
        for library in state.libraries():
            _call(client, "FUNCTION", "LOAD", "REPLACE", library)
        for script in state.scripts():
            _call(client, "SCRIPT", "LOAD", script)
        # Dropping each index first makes a retry safe.  An error from the drop is ignored.
        for index in indexes:
            client.checked(
                client.pipeline_in(0, [("FT.DROPINDEX", index.name), create_words(index)])[1],
                f"the index {quoted(index.name)}",
            )
            client.call_in(0, [("FT.ALIASUPDATE", alias, index.name) for alias in index.aliases])
        # The streams already have the keys' changes, so their rules come after the keys.
        add_rules(client, change_rules, RuleTable(), reporter.say)
        _configure(client, settings, after_keys=True)
        if users:
            set_users(client, users)
    return count


@contextmanager
def _without_eviction(client: Client) -> Iterator[None]:
    """Disable eviction in the block, so that an undersized cluster fails instead of silently losing keys."""
    name, policy = _call(client, "CONFIG", "GET", "maxmemory-policy")
    with ExitStack() as stack:
        if policy != b"noeviction":
            _call(client, "CONFIG", "SET", name, "noeviction")
            stack.callback(_call, client, "CONFIG", "SET", name, policy)
        yield


def _configure(client: Client, settings: Mapping[str, str], *, after_keys: bool) -> None:
    for name, value in settings.items():
        if name.startswith(_AFTER_KEYS) == after_keys:
            _call(client, "CONFIG", "SET", name.replace("_", "-"), value)


def set_users(client: Client, users: Iterable[UserRecord]) -> None:
    """Create or replace ACL users, but never make a protected user accessible without a password.

    The client's own user comes last, because it may lose its permissions.
    """
    own = _call(client, "ACL", "WHOAMI")
    for user in sorted(users, key=lambda user: user.name == own):
        present = _call(client, "ACL", "GETUSER", user.name)
        is_protected = present is not None and not {b"on", b"nopass"}.issubset(present[1])
        if not (user.enabled and user.nopass and is_protected):
            for rules in _rules_in_parts(user):
                _call(client, "ACL", "SETUSER", user.name, *rules)


def _rules_in_parts(user: UserRecord) -> Iterator[list[bytes]]:
    """Split a user's rules into batches that each fit into one ACL SETUSER.

    Command permissions come first, so that a client that is replacing its own user can send the remaining
    batches.
    """
    part, count = [b"reset"], 1
    for rule in sorted(rules_of(user), key=lambda rule: rule[:1] in b"#~%&(" or rule == b"resetchannels"):
        words = 1 + rule.count(b" ")
        if count + words > ACL_RULES_MAX:
            yield part
            part, count = [], 0
        part.append(rule)
        count += words
    yield part


def check_users(users: Iterable[UserRecord]) -> None:
    """Raise BackupError if a user can't be restored."""
    for user in users:
        try:
            reduce(apply_rules, _rules_in_parts(user), user)
        except CommandError:
            raise BackupError(
                f"ACL SETUSER would refuse the rules of the user {quoted(user.name)}, so this backup can be "
                "restored only with --data-only."
            ) from None


def _call(client: Client, *words: Word) -> Any:
    return client.retry(partial(client.call, *words))
