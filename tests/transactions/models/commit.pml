/*
 * One mixed transaction: its votes, COMMITs, recovery and forgetting (redraft/replica/state/tallies.py).
 *
 * Each group is a state machine with one key.  Write w uses groups w and w + 1, so it shares a key with the
 * write before it.  Sets of groups and of writes are bit masks.
 *
 * There are no nodes and no channels.  Any tally that can be made of answers that the groups have ever given
 * may lead to a step at any later time, again, or never.  That covers a coordinator that dies, any number of
 * concurrent recoveries, and all delays and losses.  Only PREPARE arrives at most once, as sessions ensure.
 *
 * Only nodes of release 0.9 send tallies with unknown votes.  A complete tally also has the transaction's time,
 * which is a function of the yes votes that it counts.
 *
 * The environment variable BUG breaks one rule.  The comment on each bug names the check that finds it.
 */

#define REFUSAL_IGNORED (bug == 1) /* is_serializable */
#define LEFT_OUT_IGNORED (bug == 2) /* is_executed_once */
#define UNKNOWN_VOTE_ABORTS (bug == 3) /* is_serializable */
#define EARLIER_WRITES_IGNORED (bug == 4) /* is_serializable */
#define ONLY_DIRECT_PREDECESSORS (bug == 5) /* is_serializable */
#define UNDECIDED_WRITES_UNLOCKED (bug == 6) /* is_serializable */
#define NO_NOT_KEPT (bug == 7) /* is_serializable */
#define FORGOTTEN_BEFORE_ALL_COMMIT (bug == 8) /* is_serializable */
#define FORGOTTEN_WITH_UNKNOWN_VOTES (bug == 9) /* is_serializable */
#define RETRY_AFTER_LOST_VOTE (bug == 10) /* is_executed_once */
#define ANSWERED_BEFORE_COMMIT (bug == 11) /* is_restorable */
#define RECOVERY_IGNORES_NO (bug == 12) /* is_unlocked */
#define TIME_FROM_SOME_VOTES (bug == 13) /* has_one_time */

#define GROUPS 4
#define BIT(n) (1 << (n))
#define HAS(set, n) (((set) >> (n)) & 1)
#define WITHIN(set, other) (((set) & ~(other)) == 0)
#define ALL (BIT(GROUPS) - 1)
#define ALL_WRITES (ALL >> 1)
#define WRITES_OF(groups) (((groups) | ((groups) >> 1)) & ALL_WRITES)
#define WITH_NEXT(writes) (((writes) | ((writes) << 1)) & ALL_WRITES)
#define WITH_LATER(writes) WITH_NEXT(WITH_NEXT(writes))
#define WITH_EARLIER(writes) ((writes) | ((writes) >> 1) | ((writes) >> 2))
#define UNION(of, groups) \
    (HAS(groups, 0) * of[0] | HAS(groups, 1) * of[1] | HAS(groups, 2) * of[2] | HAS(groups, 3) * of[3])

/* The groups that have stored a yes, and each group's writes. */
byte yes, left_out[GROUPS], locked[GROUPS], executed[GROUPS];
/* Each group's tally while it holds locks: the groups whose votes it knows, and those that have refused. */
byte told[GROUPS], told_refused[GROUPS];
/* The groups that may still accept PREPARE, have executed a complete tally, and have been sent FORGET. */
byte may_vote = ALL, has_ended, may_forget;
/* The answers that the groups have given.  A group that has forgotten its yes has given both. */
byte said_yes, said_no;
/* The history that only the checks read. */
byte logged_refusals, missed, time_from;
byte bug;

hidden byte g, aborted, undecided, answered, lacking;
hidden byte is_serializable, is_executed_once, is_restorable, is_unlocked, has_one_time;

inline decide(its_known, its_refused) {
    aborted = (REFUSAL_IGNORED -> 0 : WRITES_OF(its_refused));
    aborted = aborted | (LEFT_OUT_IGNORED -> 0 : UNION(left_out, its_known & ~its_refused));
    undecided = WRITES_OF(ALL & ~its_known);
    if
    :: UNKNOWN_VOTE_ABORTS -> aborted = aborted | undecided
    :: EARLIER_WRITES_IGNORED
    :: ONLY_DIRECT_PREDECESSORS -> undecided = WITH_NEXT(undecided)
    :: else -> undecided = WITH_LATER(undecided)
    fi;
    undecided = undecided & ~aborted
}

inline check() {
    /* The coordinator may have answered these writes. */
    answered = UNION(executed, ALL);
    if
    :: said_yes == ALL || ANSWERED_BEFORE_COMMIT ->
        decide((said_yes | said_no), (said_no & ~said_yes));
        answered = answered | (ALL_WRITES & ~aborted & ~undecided)
    :: else
    fi;
    /* It retries writes that were left out.  A no in reply to ASK may be a forgotten yes. */
    lacking = UNION(left_out, ALL) | (RETRY_AFTER_LOST_VOTE -> WRITES_OF(said_no) : 0);
    is_executed_once = !(answered & lacking);
    assert(is_executed_once);
    /* If a client can see a write and then miss it or an earlier one, the missed write must never happen. */
    lacking = 0;
    for (g : 0 .. GROUPS - 1) {
        lacking = lacking | (locked[g] -> 0 : WRITES_OF(BIT(g)) & ~executed[g])
    }
    missed = missed | (lacking & WITH_EARLIER(answered));
    is_serializable = !(missed & answered);
    assert(is_serializable);
    /* A restore finds only the yes votes, and the refusals that some COMMIT has recorded. */
    decide((said_yes | logged_refusals), logged_refusals);
    is_restorable = !(answered & undecided);
    assert(is_restorable)
}

inline vote(writes) {
    may_vote = may_vote & ~BIT(group);
    yes = yes | BIT(group);
    said_yes = said_yes | BIT(group);
    locked[group] = WRITES_OF(BIT(group)) & writes;
    left_out[group] = WRITES_OF(BIT(group)) & ~writes;
    check()
}

inline commit(at, known, refused) {
    has_ended = has_ended | (known == ALL || FORGOTTEN_WITH_UNKNOWN_VOTES -> BIT(at) : 0);
    if
    :: locked[at] ->
        logged_refusals = logged_refusals | refused;
        if
        :: (known == ALL && !bug) || TIME_FROM_SOME_VOTES ->
            has_one_time = !time_from || time_from == (known & ~refused);
            assert(has_one_time);
            time_from = known & ~refused
        :: else
        fi;
        decide((told[at] | known), (told_refused[at] | refused));
        executed[at] = executed[at] | (locked[at] & ~aborted & ~undecided);
        locked[at] = (UNDECIDED_WRITES_UNLOCKED -> 0 : locked[at] & undecided);
        told[at] = (locked[at] -> told[at] | known : 0);
        told_refused[at] = (locked[at] -> told_refused[at] | refused : 0)
    :: else
    fi
}

proctype Group(byte group) {
end:
    do
    /* PREPARE locks both of the group's writes, or leaves one out. */
    :: d_step { HAS(may_vote, group) -> vote(ALL_WRITES) }
    :: d_step { HAS(may_vote, group) && group < GROUPS - 1 -> vote(BIT(group)) }
    :: d_step { HAS(may_vote, group) && group > 0 -> vote(BIT(group - 1)) }
    /* PREPARE is refused, or ASK comes first and its no is kept while PREPARE may arrive. */
    :: d_step {
        HAS(may_vote, group) ->
        said_no = said_no | BIT(group);
        may_vote = (NO_NOT_KEPT -> may_vote : may_vote & ~BIT(group));
        check()
    }
    :: d_step {
        HAS(may_forget & yes, group) ->
        yes = yes & ~BIT(group);
        said_no = said_no | BIT(group);
        locked[group] = 0;
        check()
    }
    od
}

#define IS_POSSIBLE (WITHIN(voters, said_yes) && WITHIN(refusers, said_no))
#define COMMIT(at) \
    d_step { HAS(voters & yes, at) && IS_POSSIBLE -> commit(at, (voters | refusers), refusers); check() }

/* The steps of all nodes that have counted these votes. */
proctype Tally(byte voters; byte refusers) {
end:
    do
    :: COMMIT(0)
    :: COMMIT(1)
    :: COMMIT(2)
    :: COMMIT(3)
    :: d_step {
        ((voters | refusers) == ALL || FORGOTTEN_WITH_UNKNOWN_VOTES) && IS_POSSIBLE &&
        (WITHIN(voters, has_ended) || FORGOTTEN_BEFORE_ALL_COMMIT) ->
        may_forget = may_forget | (voters & has_ended)
    }
    od
}

/* From any state, one pass of recovery unlocks all writes, unless a group is lost. */
proctype Recovery(byte living) {
end:
    do
    :: d_step {
        said_no = said_no | (living & ~yes);
        may_vote = may_vote & ~living;
        for (g : 0 .. GROUPS - 1) {
            if
            :: HAS(living & yes, g) && living == ALL && (yes == ALL || !RECOVERY_IGNORES_NO) ->
                commit(g, living, (living & ~yes))
            :: else
            fi
        }
        is_unlocked = living != ALL || !UNION(locked, ALL);
        assert(is_unlocked);
        check()
    }
    od
}

init {
    byte one, other;
    atomic {
        c_code { now.bug = getenv("BUG") ? atoi(getenv("BUG")) : 0; };
        run Recovery(ALL);
        for (one : 0 .. GROUPS - 1) {
            run Group(one);
            run Recovery(ALL & ~BIT(one))
        }
        for (one : 1 .. ALL) {
            for (other : 0 .. ALL) {
                if
                :: !(one & other) -> run Tally(one, other)
                :: else
                fi
            }
        }
    }
}
