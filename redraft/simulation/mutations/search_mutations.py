"""Mutations of the rules that keep search results current, complete and atomic."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import nullcontext

from redraft.replica import key_watch
from redraft.replica.key_watch import KeyWatch
from redraft.search.cluster import groups
from redraft.search.cluster.backlog import Backlog
from redraft.search.cluster.deadlines import Deadlines
from redraft.search.cluster.group_query import GroupQuery
from redraft.search.cluster.live_index import LiveIndex
from redraft.search.index.evaluation import Evaluation
from redraft.search.index.index import Index
from redraft.simulation.mutations.registry import mutation
from redraft.simulation.world.patching import replaced
from redraft.storage.keyspace.keyspace import Keyspace
from redraft.transactions.versioned_hash import VersionedHash
from redraft.transactions.whole_reads import WholeReads


@mutation("a query waits until no key is stale")
def stale_index_answers() -> Iterator[None]:
    with replaced(LiveIndex, is_fresh=lambda _self: True):
        yield


@mutation("the rows of an index do not change during a selection")
def index_changes_under_selection() -> Iterator[None]:
    with replaced(Index, pinned=lambda self: nullcontext(self.rows.copy())):
        yield


@mutation("hits are loaded as they were at the query's instant")
def hits_loaded_late() -> Iterator[None]:
    with replaced(GroupQuery, _has_changed=lambda *_: False):
        yield


@mutation("another pass reloads the documents that have changed")
def hits_not_reloaded() -> Iterator[None]:
    with replaced(GroupQuery, _reload=lambda _self, changes: not changes.keys.clear()):
        yield


@mutation("a slot that is emptied becomes stale")
def flushed_slots_stay_indexed() -> Iterator[None]:
    with replaced(Keyspace, notify_emptied=lambda *_: None):
        yield


@mutation("beyond the limit of stale keys, their slots become stale")
def surplus_stale_keys_forgotten() -> Iterator[None]:
    with replaced(key_watch, slots_of_keys=lambda _keys: []):
        yield


@mutation("an index is rebuilt when a snapshot replaces its keys")
def index_outlives_snapshot() -> Iterator[None]:
    with replaced(LiveIndex, is_current=lambda _self: True):
        yield


@mutation("a group answers a query only for exactly the slots that it serves")
def query_ignores_slots() -> Iterator[None]:
    with replaced(LiveIndex, covers=lambda *_: True):
        yield


@mutation("a query waits for prepared transactions on its documents")
def query_ignores_locks() -> Iterator[None]:
    with replaced(KeyWatch, is_locked=lambda _self: False):
        yield


@mutation("a query is sent again if a transaction was executed meanwhile")
def query_torn() -> Iterator[None]:
    with replaced(KeyWatch, on_transaction=lambda *_: None):
        yield


@mutation("a query is sent again if documents have changed in several groups")
def query_mixes_instants() -> Iterator[None]:
    with replaced(groups.Groups, _show_one_instant=lambda *_: True):
        yield


@mutation("a transaction with a query is repeated if any key has changed meanwhile")
def queued_query_not_isolated() -> Iterator[None]:
    with replaced(WholeReads, _changes=lambda *_: []):
        yield


@mutation("a query has expired documents and fields removed first")
def expired_documents_found() -> Iterator[None]:
    with replaced(Deadlines, may_be_due=lambda *_: False):
        yield


@mutation("a query that keeps meeting transactions holds them back")
def transactions_starve_query() -> Iterator[None]:
    with replaced(groups, OPTIMISTIC_TRIES=1_000_000):
        yield


@mutation("both rankings of a hybrid search show the same instant")
def hybrid_rankings_apart() -> Iterator[None]:
    with replaced(
        Evaluation,
        _neighbors=lambda self, selection, *_: Evaluation(self._index, selection, self._pause).run().hits,
    ):
        yield


@mutation("a query confirms that its definition is current")
def outdated_definition_used() -> Iterator[None]:
    current = VersionedHash.current
    with replaced(
        VersionedHash,
        current=lambda self, asked=None: self.cached if asked and self.cached else current(self),
    ):
        yield


@mutation("an index shows only the rows of served slots")
def imported_rows_shown() -> Iterator[None]:
    with replaced(Index, hide=lambda *_: None):
        yield


@mutation("an imported key becomes stale")
def imported_keys_not_indexed() -> Iterator[None]:
    with replaced(KeyWatch, on_import=lambda *_: None):
        yield


@mutation("a split's child inherits the stale keys with the rows")
def child_forgets_stale_keys() -> Iterator[None]:
    with replaced(LiveIndex, _pass_on_backlog=lambda *_: None):
        yield


@mutation("a query waits for the added fields that it needs")
def unread_field_answers() -> Iterator[None]:
    with replaced(GroupQuery, _needs_added_fields=lambda _self: False):
        yield


@mutation("a loaded index rereads the keys that have changed since it was saved")
def saved_index_trusted() -> Iterator[None]:
    with replaced(Backlog, _without_saved=lambda self, keys: list(keys) if self.saved_at is None else []):
        yield
