"""A group's side of cross-group transactions: the protocol steps that it applies from its log.

The coordinator stores nothing.  Each group votes with an entry in its own log, and a transaction is committed
once all its groups have voted yes (Gray and Lamport, "Consensus on Transaction Commit", 2006):

    REDRAFT TRANSACTION PREPARE id mode groups branches  -> YES [left out], or why not
    REDRAFT TRANSACTION COMMIT id [left out]             -> a bulk string with the replies, or UNKNOWN
    REDRAFT TRANSACTION ABORT id                         -> OK
    REDRAFT TRANSACTION ASK id                           -> YES [left out] or NO, the group's vote
    REDRAFT TRANSACTION RESULT id                        -> the reply to COMMIT, YES before it, or UNKNOWN
    REDRAFT TRANSACTION FORGET id ...                    -> OK

`branches` contains a `Branch` for each client that shares the transaction, in the same order in all `groups`.
Branches and replies are MessagePack.  PREPARE checks the memory limit and the branches' conditions, then
locks every key that they read, write or watch.  Until COMMIT or ABORT, no command can use those keys and none
of them expires.  Transactions that commute may share a lock (`redraft.replica.state.shared_locks`).  COMMIT
executes the branches as of the time of the vote, and keeps the replies until FORGET.

In mode ALL, a group refuses unless it can lock all branches.  In mode SOME, it leaves out the branches that
it can't lock and lists their positions, which is a no vote for those branches.  COMMIT executes the branches
that no group left out.  Since release 0.7, a *mixed* transaction has one branch with many writes instead.
They are left out one by one, also for a watched key (`redraft.replica.state.tallies`).

Since release 0.4, COMMIT also uses the settings, clock offset and semantics version of the vote, so its
replies can be predicted (`redraft.replica.state.prediction`).  PREPARE may also carry a time before
`branches`, and returns CHANGED if the entry's time is later (`redraft.transactions.workspace.read_set`).
Since 0.8, a plus sign before `groups` has the vote's position appended to the word YES.  Since 0.9, ASK
repeats it, and COMMIT may end with the positions of all votes, for `redraft.replica.state.receipts`.

Since 0.10, a tilde before `groups` asks for the vote's steady time, and the yes then ends with `~time`.  The
transaction's time is the latest of its yes votes.  COMMIT carries it as `~time`, and all groups execute as of
it, so that their keys expire together.  A group whose clock is behind advances it, unless that would take
more than CLOCK_AHEAD_MS_MAX.  The yes also has `position~time` for each branch whose watched keys expire at
that time.  If the transaction's time has reached it, that branch is left out.

A transaction that must read before it knows what to write may lock its keys first:

    REDRAFT TRANSACTION LOCK id branches     -> a bulk string with the replies; the branches only read
    REDRAFT TRANSACTION RENEW id             -> OK; the coordinator is still working
    REDRAFT TRANSACTION PREPARE id LOCKED|WRITES groups branches
    REDRAFT TRANSACTION UNLOCK id            -> YES if the lock was held throughout, else NO

LOCK grants a lease, not a vote.  Any node may end the lease, and PREPARE then returns NO.  In mode LOCKED,
the branches may have additional keys, which PREPARE checks and locks.  In mode WRITES, the transaction has
already held all its locks at once, so the group unlocks the keys that were only read (two-phase locking).
UNLOCK ends a read-only transaction.  WRITES and UNLOCK are sent since release 0.3.  Since 0.8, a mixed
transaction may vote in mode LOCKED too, and then keeps only the keys of its writes.  Since 0.10, a read can
wait for the times of all its groups:

    REDRAFT TRANSACTION LOCK id ~ branches        -> YES 0~time ~time; nothing is executed
    REDRAFT TRANSACTION UNLOCK id ~time branches  -> a bulk string with the replies as of that time, or NO
    REDRAFT TRANSACTION RENEW id ~time branches   -> the same, but the lease goes on

No key of the group expires before the first time in the reply to LOCK.

To prevent starvation, transactions queue for locked keys:

    REDRAFT TRANSACTION CLAIM id slots key ...  -> YES if the keys may be locked now, else OK
    REDRAFT TRANSACTION KEEPFREE slots          -> OK; briefly bars new locks, for waiting commands
    REDRAFT TRANSACTION CONTEND milliseconds    -> OK; asks coordinators not to delay COMMIT (since 0.4)
    REDRAFT TRANSACTION UNCLAIM "id ..."        -> OK; ends claims, which never expire on a standby

CLAIM joins the end of the queue, or renews the transaction's place, for `CLAIM_MS`.  Without keys, it covers
the whole slots.

A key that is reserved for a blocked client can't be locked (`redraft.commands.blocking.reserved_keys`).  The
reply is RESERVED, and the transaction must release its other locks, which that client may need.

All groups reach the same outcome because of these rules:

- A group's first vote is final.  ASK is logged too, and a group that hasn't voted by then votes no.
- Only COMMIT and ABORT release a vote's locks, never a timer.  Their sender knows all votes, or a no.
- A yes is forgotten only after all groups have executed COMMIT, because until then recovery may ask for it.
- A no given to ASK is forgotten only when no PREPARE can still arrive: the coordinator knows that every
  PREPARE was answered, or it has been removed or restarted (`redraft.replica.sessions`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from itertools import chain, compress, groupby
from operator import attrgetter, itemgetter
from typing import Final

import msgspec
from msgspec.structs import replace

from redraft.accel.scan import key_slot
from redraft.accel.words import split_request
from redraft.base.apply_format import CLOCK_AHEAD_MS_MAX, KEPT_FREE_MS, REQUEST_STEPS_MAX
from redraft.base.denial import Denial
from redraft.base.long_reply import Reply
from redraft.base.rare_states import reached
from redraft.base.resp import error
from redraft.commands import transaction
from redraft.commands.blocking.awaited_entries import transaction_may_remove
from redraft.commands.blocking.reserved_keys import is_flush
from redraft.commands.context import Context
from redraft.commands.errors import denied
from redraft.commands.gates import (
    ALL_VOTES_STICK,
    KEPT_POSITIONS,
    PREDICTED_REPLIES,
    RESERVED_ENDS,
    RESERVED_VOTES,
    SHARED_LOCKS,
)
from redraft.commands.generic.database_commands import check_size
from redraft.commands.reply import OK, REFUSED, bulk, simple
from redraft.commands.transaction import Execute
from redraft.replica.state import receipts, tallies
from redraft.replica.state.shared_locks import SharedLocks
from redraft.storage.engine.value_record import NEVER, next_expiry_of
from redraft.storage.keyspace.expiry import first_expiry_ms
from redraft.storage.keyspace.group_votes import (
    POSITIONS,
    TIMED,
    Branch,
    GroupVotes,
    Locks,
    Owners,
    Phase,
    Tally,
    TransactionId,
    Vote,
    locks_of,
    stored_slots,
)
from redraft.topology.slots import decode_slots

NAME: Final = b"TRANSACTION"
MARK: Final = b"\r\nREDRAFT\r\n$%d\r\n%b\r\n" % (len(NAME), NAME)
"""The bytes that occur in every request batch that contains a step of a cross-group transaction."""

ALL: Final = b"ALL"
SOME: Final = b"SOME"
LOCKED: Final = b"LOCKED"
WRITES: Final = b"WRITES"

YES: Final = simple(b"YES")
NO: Final = simple(b"NO")
UNKNOWN: Final = simple(b"UNKNOWN")
"""The reply to COMMIT if the group has no yes vote, as when the transaction is already forgotten."""
CHANGED: Final = simple(b"CHANGED")
"""The reply to PREPARE or LOCK if a watched key has changed."""
UNMET: Final = simple(b"UNMET")
"""The reply to PREPARE or LOCK if a key exists that the transaction requires to be absent."""
RESERVED: Final = simple(b"RESERVED")
"""The reply to PREPARE or LOCK if a key is reserved for a blocked client, which has priority."""


Runs = list[tuple[int, list[bytes]]]
"""Consecutive requests, grouped as (RESP version of the replies, requests)."""
Carried = dict[int, list[receipts.Receipt]]
"""The receipts of each write."""
IsDenied = Callable[[Denial, bytes], bool]
"""A function that returns whether encoded requests may add data that a denial covers."""
Admit = Callable[[Context, Sequence[bytes], Branch | None], None]
"""A function that raises CommandError if a transaction's requests would together exceed the budget.

The last argument is their branch if the transaction is mixed.
"""

_REQUESTS, _WATCHED, _WHOLE_SLOTS = map(attrgetter, ("requests", "watched", "whole_slots"))
_decode_branches: Final = msgspec.msgpack.Decoder(list[Branch]).decode
_decode_replies: Final = msgspec.msgpack.Decoder(list[bytes]).decode


# ---- encoding steps and replies ----


def encode_step(step: bytes, *words: bytes) -> list[bytes]:
    """Return the arguments of the REDRAFT TRANSACTION command for a protocol step."""
    return [b"REDRAFT", NAME, step, *words]


def encode_branches(branches: Sequence[Branch]) -> bytes:
    """Encode a transaction's branches as the last argument of PREPARE or LOCK."""
    return msgspec.msgpack.encode(branches)


def locks_of_step(words: Sequence[bytes]) -> Locks:
    """Return the slots and keys that a transaction step may lock.  None means all keys in those slots."""
    return locks_of(_decode_branches(words[-1]) if words[2] in {b"PREPARE", b"LOCK"} else ())


def branches_of_step(transactions: GroupVotes, words: Sequence[bytes]) -> Sequence[Branch]:
    """Return the branches that a step checks or executes, as far as they are known now."""
    if words[2] == b"COMMIT" and (vote := transactions.votes.get(TransactionId.decode(words[3]))) is not None:
        return vote.branches
    has_branches = words[2] in {b"PREPARE", b"LOCK", b"RENEW", b"UNLOCK"} and words[4:]
    return _decode_branches(words[-1]) if has_branches else ()


def decode_replies(reply: bytes) -> list[bytes]:
    """Decode the reply to COMMIT or LOCK into the replies of the individual requests."""
    return _decode_replies(memoryview(reply)[reply.index(b"\n") + 1 : -2])


def is_yes(vote: bytes) -> bool:
    """Return whether a reply to PREPARE or ASK is a yes vote for at least some branches."""
    return vote.startswith(b"+YES")


def yes_of(vote: Vote, position: bytes = b"") -> bytes:
    """Return a yes vote's reply to PREPARE or ASK."""
    words = [b"YES" + (position or vote.position), *(b"%d" % at for at in vote.left_out), vote.times]
    return simple(b" ".join(words).rstrip())


def time_of(votes: Collection[bytes]) -> int | None:
    """Return a transaction's steady time, given all its yes votes, or None if they have none."""
    times = [vote.rpartition(TIMED)[2] for vote in votes if TIMED in vote]
    return max(map(int, times), default=None)


def time_words(votes: Collection[bytes]) -> list[bytes]:
    """Return the argument that gives a transaction's time to COMMIT or UNLOCK, if it has one."""
    return [] if (time_ms := time_of(votes)) is None else [TIMED + b"%d" % time_ms]


def clock_at(vote: Vote, time_ms: int) -> int:
    """Convert a transaction's steady time to the clock of a vote's group, by the base that it had then."""
    return vote.clock_ms + time_ms - int(vote.times.rpartition(TIMED)[2])


def left_out_by(votes: Collection[bytes]) -> list[bytes]:
    """Return the positions of the branches that all yes votes together leave out, as COMMIT's arguments."""
    words = (word.partition(TIMED) for vote in votes for word in vote.split()[1:])
    named = [(at, end) for at, _sign, end in words if at]
    time_ms = (time_of(votes) or 0) if named else 0
    return sorted({at for at, end in named if not end or int(end) <= time_ms})


# ---- the steps ----


def execute_step(
    ctx: Context, words: list[bytes], execute: Execute, is_denied: IsDenied, admit: Admit
) -> bytes:
    """Execute a REDRAFT TRANSACTION command from the log, and return its reply."""
    assert ctx.write, "only entries may change a transaction"
    step, transactions = words[2], ctx.keyspace.transactions
    if step == b"FORGET":
        for word in words[3:]:
            _end(ctx, TransactionId.decode(word))
        transactions.drop_old_claims(ctx.now_ms)
        return OK
    if step == b"KEEPFREE":
        transactions.drop_old_claims(ctx.now_ms)
        transactions.keep_free(list(decode_slots(words[3])), ctx.now_ms + KEPT_FREE_MS)
        return OK
    if step == b"UNCLAIM":
        for word in words[3].split():
            transactions.releases += transactions.claims.pop(TransactionId.decode(word), None) is not None
        return OK
    if step == b"CONTEND":
        transactions.contended_until_ms = ctx.now_ms + int(words[3])
        return OK
    transaction_id = TransactionId.decode(words[3])
    if step == b"PREPARE":
        return _vote(ctx, transaction_id, words, is_denied, admit)
    if step == b"COMMIT":
        positions = words[-1] if words[-1].startswith(POSITIONS) else b""
        time = words[-2] if positions else words[-1]
        time_ms = int(time[1:]) if time.startswith(TIMED) else None
        return _commit(ctx, transaction_id, Tally.decode(words[4:]), positions, time_ms, execute)
    if step == b"LOCK":
        return _lock(ctx, transaction_id, _decode_branches(words[-1]), None if words[4] == TIMED else execute)
    if step == b"CLAIM":
        slots, keys = list(decode_slots(words[4])), words[5:] or None
        transactions.claim(transaction_id, slots, keys, ctx.now_ms)
        return YES if _may_lock(ctx, transaction_id, slots, keys) else OK
    if step == b"RENEW" and not words[4:]:
        vote = transactions.votes.get(transaction_id)
        if vote is not None and vote.phase is Phase.LOCKED:
            transactions.set(transaction_id, replace(vote, clock_ms=ctx.now_ms))
        return OK
    if step in {b"UNLOCK", b"RENEW"}:
        return _use_lease(ctx, transaction_id, words, execute)
    if step == b"ASK":
        return _ask(ctx, transaction_id)
    if step == b"RESULT":
        return _result(transactions.votes.get(transaction_id))
    assert step == b"ABORT", f"there is no step {step!r}"
    return _abort(ctx, transaction_id)


def _vote(
    ctx: Context, transaction_id: TransactionId, words: list[bytes], is_denied: IsDenied, admit: Admit
) -> bytes:
    """Execute PREPARE, beginning with the checks that don't depend on locks."""
    transactions = ctx.keyspace.transactions
    if len(words) > 7 and ctx.now_ms > int(words[6]):
        return CHANGED
    branches = _decode_branches(words[-1])
    if ctx.deny_oom and any(
        is_denied(ctx.deny_oom, each) for each in chain.from_iterable(map(_REQUESTS, branches))
    ):
        return error(denied(ctx.deny_oom))
    for request in chain.from_iterable(map(_REQUESTS, filter(_WHOLE_SLOTS, branches))):
        if (on_slots := split_request(request))[:2] == [b"REDRAFT", b"SLOTS"]:
            check_size(ctx, on_slots[3:])
    earlier, mode = transactions.votes.get(transaction_id), words[4]
    groups, carried = list(map(int, words[5].replace(TIMED, b"").split(b","))), receipts.by_write(branches)
    recalled = receipts.recalled(transactions, carried) if carried else set()
    is_mixed = bool(branches) and branches[0].owners is not None
    if recalled and not is_mixed:
        return CHANGED
    has_lease = earlier is not None and earlier.phase is Phase.LOCKED
    if not has_lease and (earlier is not None or mode in {LOCKED, WRITES}):
        reached("PREPARE comes after a no")
        return NO  # ASK has already recorded a no vote, or the lease from LOCK has been ended.
    if is_mixed:
        vote = _prepare_writes(ctx, transaction_id, groups, branches[0], recalled, admit)
    else:
        vote = _prepare(ctx, transaction_id, mode, groups, branches, admit)
    if isinstance(vote, bytes):
        return vote
    position = ctx.next_position() if words[5].startswith(transaction.POSITIONED) else b""
    if ctx.semantics >= KEPT_POSITIONS:
        vote.position = position
    if TIMED in words[5]:
        vote.clock_ms, vote.times = ctx.now_ms, _times(ctx, vote)
    if ctx.semantics >= PREDICTED_REPLIES:
        vote.terms = ctx.semantics, ctx.clock_offset_ms, ctx.keyspace.settings
        transactions.new_votes[transaction_id.origin] = vote
    _keep_locked(ctx, transaction_id, vote)
    if carried:
        for own in _undecided(vote, carried).values():
            receipts.store(transactions, own, is_decided=False)
    return yes_of(vote, position)


def _times(ctx: Context, vote: Vote) -> bytes:
    """Return the words that say when the watched keys of each branch expire, and the time now."""
    ends: set[tuple[int, int]] = set()
    for at, branch in compress(enumerate(vote.branches), map(_WATCHED, vote.branches)):
        records = [ctx.keyspace.engine.get(key_slot(key), key) for key, _index in branch.watched]
        ends.update((at, next_expiry_of(record)) for record in records if record)
    words = [b"%d%b%d" % (at, TIMED, ms - ctx.clock_base_ms) for at, ms in sorted(ends) if ms != NEVER]
    return b" ".join([*words, TIMED + b"%d" % (ctx.now_ms - ctx.clock_base_ms)])


def _prepare(
    ctx: Context,
    transaction_id: TransactionId,
    mode: bytes,
    groups: list[int],
    branches: list[Branch],
    admit: Admit,
) -> Vote | bytes:
    """Check a transaction's branches, and return the yes vote or the reason for refusing."""
    vote = ctx.keyspace.transactions.votes.get(transaction_id)
    left_out: list[int] = []
    if vote is not None and vote.phase is Phase.LOCKED and mode == WRITES:
        (slots, keys), clock_ms = locks_of(branches), vote.clock_ms
        # The vote must lock at least one slot, or the group could be merged away and the vote lost.
        slots = slots or (vote.slots[:1] if isinstance(vote.slots, list) else [min(vote.slot_set)])
        _end(ctx, transaction_id)
    elif vote is not None and vote.phase is Phase.LOCKED:
        (slots, keys), clock_ms = vote.locks, vote.clock_ms
        if keys is not None and (more := sorted(set(locks_of(branches)[1] or ()).difference(keys))):
            reached("a vote locks more keys than its lease")
            more_slots = list(map(key_slot, more))
            if not _may_lock(ctx, transaction_id, more_slots, more):
                return REFUSED
            if _is_reserved(ctx, more):
                return RESERVED
            if objection := _check(ctx, branches):
                return objection
            slots, keys = [*slots, *more_slots], keys + more
    else:
        (slots, keys), clock_ms = locks_of(branches), ctx.now_ms
        taken = branches
        is_guarded = ctx.keyspace.transactions.claims or (
            (guarded := ctx.keyspace.guarded) is not None and not guarded.isdisjoint(slots)
        )
        shared = SharedLocks(ctx.keyspace) if is_guarded and ctx.semantics >= SHARED_LOCKS else None
        if is_guarded and (refusal := _refusal(ctx, transaction_id, branches, (slots, keys), shared)):
            if mode == ALL:
                return refusal
            free = [
                not _refusal(ctx, transaction_id, [branch], locks_of([branch]), shared) for branch in branches
            ]
            left_out = [at for at, is_free in enumerate(free) if not is_free]
            taken = [branch for branch, is_free in zip(branches, free, strict=True) if is_free]
            slots, keys = locks_of(taken)
            # A yes vote without a locked slot would not prevent the group from being merged away.
            if not slots:
                return refusal
        if objection := _check(ctx, taken):
            return objection
        admit(ctx, list(chain.from_iterable(map(_REQUESTS, taken))), None)
    return Vote(Phase.PREPARED, stored_slots(slots), keys, groups, branches, left_out, clock_ms)


def _prepare_writes(
    ctx: Context,
    transaction_id: TransactionId,
    groups: list[int],
    branch: Branch,
    recalled: set[int],
    admit: Admit,
) -> Vote | bytes:
    """Return the yes vote on a mixed branch, or a refusal.  Any lease ends, and its keys go to the writes."""
    lease = ctx.keyspace.transactions.votes.get(transaction_id)
    leased, clock_ms = (lease.keys or [], lease.clock_ms) if lease else ([], ctx.now_ms)
    if lease is not None:
        _end(ctx, transaction_id)
    left_out = sorted(recalled.union(_left_out(ctx, transaction_id, branch, leased)))
    (rest,) = tallies.without([branch], left_out)
    if not rest.slots:
        return REFUSED
    admit(ctx, rest.requests, rest)
    return Vote(Phase.PREPARED, rest.slots, rest.keys, groups, [branch], left_out, clock_ms)


def _left_out(ctx: Context, transaction_id: TransactionId, branch: Branch, leased: list[bytes]) -> set[int]:
    """Return the writes of a mixed branch that can't lock their keys now, or that use a changed key."""
    keyspace, owners, slots, keys = ctx.keyspace, branch.owners, branch.slots, branch.keys
    assert owners is not None
    left_out = set(compress(owners.keys, map(keyspace.foreign.__contains__, slots)))
    contested = keyspace.transactions.contested(slots, keys)
    if keyspace.reserved is not None:
        contested |= set(filter(keyspace.reserved.__contains__, keys))
    if contested and (contested := contested - set(leased)):
        shared = SharedLocks(keyspace)
        for write in sorted(set(compress(owners.keys, map(contested.__contains__, keys))) - left_out):
            own = tallies.branch_of(branch, write)
            if _refusal(ctx, transaction_id, [own], (own.slots, own.keys), shared):
                left_out.add(write)
    if branch.watched:
        # The check removes expired keys, so it must skip those that others have locked.
        free = set(tallies.without([branch], left_out)[0].keys)
        watched = [each for each in branch.watched if each[0] in free]
        if transaction.has_changed(ctx, watched):
            changed = {each[0] for each in watched if transaction.has_changed(ctx, [each])}
            left_out.update(compress(owners.keys, map(changed.__contains__, keys)))
    return left_out


def _lock(
    ctx: Context, transaction_id: TransactionId, branches: list[Branch], execute: Execute | None
) -> bytes:
    """Lock a transaction's keys under a lease, without voting.  Execute its reads, or else tell the time."""
    if transaction_id in ctx.keyspace.transactions.votes:
        return NO
    slots, keys = locks_of(branches)
    if objection := _refusal(ctx, transaction_id, branches, (slots, keys)) or _check(ctx, branches):
        return objection
    lease = Vote(Phase.LOCKED, stored_slots(slots), keys, clock_ms=ctx.now_ms)
    if execute is None:
        expiry_ms = first_expiry_ms(ctx.keyspace, ctx.now_ms + CLOCK_AHEAD_MS_MAX) - ctx.clock_base_ms
        reply = simple(b"YES 0%b%d %b" % (TIMED, expiry_ms, _times(ctx, lease)))
    else:
        reply = _execute_branches(ctx, runs_of(branches), lease, execute)
    _keep_locked(ctx, transaction_id, lease)
    return reply


def _use_lease(ctx: Context, transaction_id: TransactionId, words: list[bytes], execute: Execute) -> bytes:
    """Execute UNLOCK, or a RENEW that has reads."""
    lease = ctx.keyspace.transactions.votes.get(transaction_id)
    if lease is None or lease.phase is not Phase.LOCKED:
        reached("a read has lost its lock lease")
        return NO
    _end(ctx, transaction_id)
    if not words[4:]:
        return YES
    branches, as_of = _decode_branches(words[5]), _as_of(ctx, lease, int(words[4][1:]) + ctx.clock_base_ms)
    reply = _execute_branches(ctx, runs_of(branches), as_of, execute)
    if words[2] == b"RENEW":
        reply = _check(ctx, branches) or reply
        _keep_locked(ctx, transaction_id, replace(lease, clock_ms=ctx.now_ms))
    return reply


def _commit(
    ctx: Context,
    transaction_id: TransactionId,
    tally: Tally,
    positions: bytes,
    time_ms: int | None,
    execute: Execute,
) -> bytes:
    """Execute a prepared transaction's branches.  A repeated COMMIT returns the stored replies."""
    transactions = ctx.keyspace.transactions
    vote = transactions.votes.get(transaction_id)
    if vote is None or vote.phase in {Phase.REFUSED, Phase.LOCKED}:
        return UNKNOWN
    if vote.phase is Phase.COMMITTED or vote.tally == tally:
        return vote.reply
    # Unlock before executing, because SCAN and SORT check for locks themselves.
    carried = _end(ctx, transaction_id)
    ended = Vote(Phase.COMMITTED, vote.slots, [], vote.groups, left_out=vote.left_out, position=vote.position)
    ended.times = vote.times
    if time_ms is not None:
        vote = _as_of(ctx, vote, clock_at(vote, time_ms))
    if vote.is_mixed:
        ended = _commit_writes(ctx, vote, tally, ended, execute)
    else:
        ended.reply = _execute_branches(ctx, runs_of(vote.branches, tally.left_out), vote, execute)
        if ctx.semantics >= ALL_VOTES_STICK:
            ended.clock_ms = vote.clock_ms
    if carried:
        _settle_receipts(transactions, carried, vote.branches[0].owners, ended.tally, positions)
    if ended.phase is Phase.PREPARED:
        _keep_locked(ctx, transaction_id, ended)
    else:
        transactions.set(transaction_id, ended)
    transactions.commits += 1
    for watcher in ctx.keyspace.changes.watchers if ctx.keyspace.changes is not None else ():
        watcher.on_transaction(vote)
    return ended.reply


def _settle_receipts(
    votes: GroupVotes, carried: Carried, owners: Owners | None, tally: Tally | None, positions: bytes
) -> None:
    """After COMMIT, use up the released sequence numbers again, except those of aborted writes."""
    aborted, undecided = tallies.decide_own(owners, tally) if owners and tally else ((), ())
    for write, own in carried.items():
        if write in undecided:
            receipts.store(votes, own, is_decided=False)
        elif write not in aborted and owners and owners.receipts:
            receipts.store(votes, own, is_decided=True)
        elif write not in aborted:
            receipts.close(votes, own)
            receipts.add_positions(votes, own, positions)


def _commit_writes(ctx: Context, vote: Vote, tally: Tally, ended: Vote, execute: Execute) -> Vote:
    """Execute the newly committed writes of a mixed branch.  Return `ended`, or a vote for the other writes.

    The reply has an item for each of the branch's requests, which is empty unless that has been executed.
    """
    owners, earlier = vote.branches[0].owners, vote.tally
    assert owners is not None
    tally = tally.merged(earlier) if earlier else tally
    aborted, undecided = tallies.decide_own(owners, tally)
    skipped = aborted | undecided
    if earlier:
        skipped |= set(owners.keys) - tallies.decide_own(owners, earlier)[1]
    reply = _execute_branches(ctx, runs_of(vote.branches, skipped), vote, execute)
    if not skipped.isdisjoint(owners.requests):
        replies = decode_replies(reply)
        tallies.fill_gaps(replies, owners, skipped, decode_replies(vote.reply) if earlier else ())
        reply = bulk(msgspec.msgpack.encode(replies))
    if undecided:
        reached("a group keeps some writes of a mixed transaction locked")
        (rest,) = tallies.without(vote.branches, set(owners.keys) - undecided)
        ended = replace(vote, slots=rest.slots, keys=rest.keys)
    return replace(ended, clock_ms=vote.clock_ms, reply=reply, tally=tally)


def _ask(ctx: Context, transaction_id: TransactionId) -> bytes:
    """Return the group's vote on a transaction, voting no if it hasn't voted yet."""
    transactions = ctx.keyspace.transactions
    vote = transactions.votes.get(transaction_id)
    if vote is not None and vote.phase in {Phase.PREPARED, Phase.COMMITTED}:
        return yes_of(vote)
    _end(ctx, transaction_id)
    has_ended = transactions.has_ended
    if has_ended is None or not has_ended(transaction_id.origin, transaction_id.incarnation):
        transactions.set(transaction_id, Vote(Phase.REFUSED))
    return NO


def _result(vote: Vote | None) -> bytes:
    if vote is None or vote.phase in {Phase.REFUSED, Phase.LOCKED}:
        return UNKNOWN
    return vote.reply if vote.phase is Phase.COMMITTED else YES


def _abort(ctx: Context, transaction_id: TransactionId) -> bytes:
    """Release a transaction's locks and its place in the lock queue.  A recorded no vote is kept."""
    transactions = ctx.keyspace.transactions
    if transactions.claims.pop(transaction_id, None) is not None:
        transactions.releases += 1
    vote = transactions.votes.get(transaction_id)
    if vote is not None and vote.phase is not Phase.REFUSED:
        # A committed transaction only gets ABORT if another group has already forgotten it, which means that
        # all groups have executed it.
        _end(ctx, transaction_id)
    return OK


# ---- shared by the steps ----


def _as_of(ctx: Context, vote: Vote, clock_ms: int) -> Vote:
    """Return a vote that executes at its transaction's time, which the group's clock then has reached."""
    if clock_ms > max(ctx.now_ms, ctx.keyspace.transactions.latest_ms):
        reached("a transaction's time is too far ahead of a group's clock")
        clock_ms = ctx.now_ms
    # Later commands must not find a key alive that expires together with one that the transaction removes.
    ctx.now_ms = max(ctx.now_ms, clock_ms)
    return replace(vote, clock_ms=clock_ms)


def _may_lock(
    ctx: Context, transaction_id: TransactionId, slots: Collection[int], keys: list[bytes] | None
) -> bool:
    keyspace = ctx.keyspace
    return not (
        (keyspace.foreign and not keyspace.foreign.isdisjoint(slots))
        or keyspace.transactions.locks(slots, keys)
        or keyspace.transactions.has_to_wait(transaction_id, slots, keys, ctx.now_ms)
    )


def _is_reserved(ctx: Context, keys: Iterable[bytes]) -> bool:
    return not ctx.has_priority and ctx.keyspace.is_reserved(keys)


def _refusal(
    ctx: Context,
    transaction_id: TransactionId,
    branches: list[Branch],
    locks: Locks,
    shared: SharedLocks | None = None,
) -> bytes | None:
    """Return REFUSED or RESERVED if the branches can't lock their keys now, or None if they can."""
    if not _may_lock(ctx, transaction_id, *locks):
        slots, keys = locks
        is_free = ctx.semantics >= RESERVED_VOTES and not ctx.keyspace.transactions.locks(slots, keys)
        if is_free and _is_reserved(ctx, keys or ()):
            # If the transaction queued for the key, it would keep the woken client from its element.
            return RESERVED
        if shared is None or keys is None or not _may_lock(ctx, transaction_id, slots, []):
            return REFUSED
        if ctx.keyspace.transactions.has_to_wait(transaction_id, slots, keys, ctx.now_ms) or not all(
            map(shared.admit, branches)
        ):
            return REFUSED
    used = (key for branch in branches for key in branch.keys)
    if (reserved := ctx.keyspace.reserved) is not None and ctx.semantics >= RESERVED_ENDS:
        on_slots = chain.from_iterable(map(_REQUESTS, filter(_WHOLE_SLOTS, branches)))
        if any(map(is_flush, map(split_request, on_slots))):
            used = (each.key for each in reserved.conditions)
    return RESERVED if _is_reserved(ctx, used) or _removes_awaited(ctx, branches) else None


def _removes_awaited(ctx: Context, branches: list[Branch]) -> bool:
    """Return whether a transaction may remove a stream entry that a blocked client has yet to read.

    A script that locks a key before it runs may do anything with it.
    """
    if (reserved := ctx.keyspace.reserved) is None or ctx.has_priority:
        return False
    for branch in branches if reserved.threatened else ():
        for key in reserved.threatened if branch.whole_slots else branch.keys:
            for awaited in reserved.awaited(key):
                requests = map(split_request, branch.requests)
                own = [words for words in requests if key in words or is_flush(words)]
                is_unknown = not own and key in branch.keys
                if is_unknown or transaction_may_remove(own, awaited, ctx.semantics):
                    return True
    return False


def _check(ctx: Context, branches: Sequence[Branch]) -> bytes | None:
    """Return CHANGED or UNMET if a branch's precondition fails, or None if all preconditions hold."""
    for branch in branches:
        if branch.watched and transaction.has_changed(ctx, branch.watched):
            return CHANGED
        if branch.absent and any(ctx.keyspace.find(key_slot(key), key) is not None for key in branch.absent):
            return UNMET
    return None


def _keep_locked(ctx: Context, transaction_id: TransactionId, vote: Vote) -> None:
    ctx.keyspace.transactions.set(transaction_id, vote)
    ctx.keyspace.keys_locked(vote.slot_set)


def _end(ctx: Context, transaction_id: TransactionId) -> Carried:
    """Forget a transaction, unlock its keys, and release and return the receipts of its undecided writes."""
    vote = ctx.keyspace.transactions.remove(transaction_id)
    if vote is None or vote.phase is Phase.COMMITTED:
        return {}
    ctx.keyspace.keys_unlocked(vote.slot_set)
    if carried := receipts.by_write(vote.branches):
        carried = _undecided(vote, carried)
        for own in carried.values():
            receipts.release(ctx.keyspace.transactions, own)
    return carried


def _undecided(vote: Vote, carried: Carried) -> Carried:
    """Return the receipts whose numbers a vote holds.  A recall or a retry may have used the others."""
    if (owners := vote.branches[0].owners) is None:
        return carried
    writes = tallies.decide_own(owners, vote.tally)[1] if vote.tally else carried.keys() - vote.left_out
    return {write: own for write, own in carried.items() if write in writes}


def _execute_branches(ctx: Context, runs: Runs, vote: Vote, execute: Execute) -> bytes:
    """Execute a transaction's branches with the time and settings of its vote, and a fresh budget.

    The outcome is already decided, so nothing else in the current entry may make the branches fail.
    """
    keyspace, budget = ctx.keyspace, ctx.keyspace.budget
    of_entry = ctx.now_ms, ctx.deny_oom, ctx.reply_bytes_left, budget.steps_left
    ctx.now_ms, ctx.deny_oom, ctx.is_decided = vote.clock_ms, False, True
    terms = ctx.semantics, ctx.clock_offset_ms, keyspace.settings
    ctx.semantics, ctx.clock_offset_ms, keyspace.settings = vote.terms or terms
    ctx.reply_bytes_left, budget.steps_left = transaction.replies_bytes_max(ctx), REQUEST_STEPS_MAX
    replies: list[Reply] = []  # None is long, because a step turns long replies off.
    try:
        for proto, requests in runs:
            replies += execute(ctx, b"".join(requests), [(len(requests), proto)])
    finally:
        budget.shorten_batch(REQUEST_STEPS_MAX - budget.steps_left)
        ctx.now_ms, ctx.deny_oom, ctx.reply_bytes_left, budget.steps_left = of_entry
        ctx.semantics, ctx.clock_offset_ms, keyspace.settings = terms
        keyspace.now_ms, ctx.is_decided = ctx.now_ms, False
    encoded = msgspec.msgpack.encode(replies)
    del replies  # They can take a third of the budget, and are about to be copied once more.
    return bulk(encoded)


def runs_of(branches: Sequence[Branch], left_out: Collection[int] = ()) -> Runs:
    """Return the requests of the branches not in `left_out`, grouped into runs by RESP version."""
    requests: list[bytes] = []
    resp3: set[int] = set()
    for branch in tallies.without(branches, left_out) if left_out else branches:
        if branch.resp3:
            resp3.update(len(requests) + at for at in branch.resp3)
        requests += branch.requests
    if not resp3:
        return [(2, requests)] if requests else []
    if len(resp3) == len(requests):
        return [(3, requests)]
    marked = [(3 if at in resp3 else 2, request) for at, request in enumerate(requests)]
    return [(proto, [request for _, request in run]) for proto, run in groupby(marked, itemgetter(0))]
