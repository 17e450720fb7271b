/*
 * A job that its origin has delegated, and then recalls (redraft/replica/state/receipts.py).
 *
 * Each attempt of the delegate commits the job with a receipt: as one write set in the session group, or as a
 * transaction with another group.  The attempts overlap, because their steps may be delayed for any time.
 * commit.pml shows that each write has one outcome, so here it ends as its votes say, whoever ends it.
 *
 * The job may also be a divided write (redraft/transactions/divided/sequencing.py).  Its receipt then only
 * names the transaction, and the origin reads the replies with RESULT.  The other group may have yet to
 * execute COMMIT, or may have forgotten the transaction.
 *
 * The environment variable BUG breaks one rule.  The comment on each bug names the check that finds it.
 */

#define RECEIPT_NOT_STORED (bug == 1) /* is_executed_once */
#define WRITE_SET_IGNORES_RECALL (bug == 2) /* is_executed_once */
#define VOTE_IGNORES_RECALL (bug == 3) /* is_executed_once */
#define VOTE_LEAVES_NUMBER_UNUSED (bug == 4) /* is_executed_once */
#define ACKNOWLEDGED_IS_UNUSED (bug == 5) /* is_executed_once */
#define RERUN_WHILE_UNDECIDED (bug == 6) /* is_executed_once */
#define RESULTS_KEPT_AFTER_ABORT (bug == 7) /* is_answered_truly */
#define NUMBER_KEPT_AFTER_ABORT (bug == 8) /* is_decided */
#define LEFT_OUT_WRITE_FREES_NUMBER (bug == 9) /* is_executed_once */
#define PARTIAL_COMMIT_FREES_NUMBER (bug == 10) /* is_executed_once */
#define LATER_COMMIT_FREES_NUMBER (bug == 11) /* is_executed_once */
#define RERUN_IF_FORGOTTEN (bug == 12) /* is_executed_once */
#define RESULT_BEFORE_COMMIT (bug == 13) /* is_answered_truly */

#define IS_UNUSED (number == unused || (number == acknowledged && ACKNOWLEDGED_IS_UNUSED))

mtype = { unused, undecided, results, kept, recalled, acknowledged, prepared, replies, forgotten };
/* What the session group has stored under the job's sequence number. */
mtype number = unused;
/* What the other group has of the transaction that a `kept` receipt names. */
mtype other = prepared;
byte runs, open_votes, bug;

hidden byte is_executed_once, is_answered_truly, is_decided;

inline take_effect() {
    runs++;
    is_executed_once = runs == 1;
    assert(is_executed_once)
}

inline store(reply) {
    number = (number == acknowledged -> acknowledged : reply)
}

proctype Attempt() {
    if
    :: skip /* The attempt is lost or refused. */
    /* A mixed vote leaves the job's write out, and COMMIT comes for the other writes. */
    :: atomic { LEFT_OUT_WRITE_FREES_NUMBER -> store(unused) }
    :: atomic {
            IS_UNUSED || (number == recalled && WRITE_SET_IGNORES_RECALL) ->
            take_effect();
            store((RECEIPT_NOT_STORED -> unused : results))
        }
    :: atomic {
            IS_UNUSED || (number == recalled && VOTE_IGNORES_RECALL) ->
            open_votes++;
            store((VOTE_LEAVES_NUMBER_UNUSED -> unused : undecided))
        }
        /* A COMMIT of a mixed transaction decides only other writes, before or after this one. */
        store((PARTIAL_COMMIT_FREES_NUMBER -> unused : number));
        if
        :: atomic { take_effect() } /* The other group votes yes, and may execute COMMIT first. */
            atomic { open_votes--; store(results) }
        :: atomic { take_effect() } /* The groups execute a committed divided write in any order. */
            if
            :: atomic { open_votes--; store(kept) }
                other = replies
            :: other = replies;
                atomic { open_votes--; store(kept) }
            fi;
            other = forgotten
        :: atomic {
                open_votes--;
                store((RESULTS_KEPT_AFTER_ABORT -> results : (NUMBER_KEPT_AFTER_ABORT -> undecided : unused)))
            }
        fi;
        store((LATER_COMMIT_FREES_NUMBER -> unused : number))
    fi
}

/* The origin repeats its recall while the reply is lost or undecided. */
proctype Origin() {
    mtype answer;
    do
    :: atomic {
            number = (number == unused -> recalled : number);
            answer = number;
            is_decided = answer != undecided || open_votes > 0;
            assert(is_decided)
        }
    :: atomic { answer == results -> is_answered_truly = runs > 0; assert(is_answered_truly) }
        break
    :: atomic {
            answer == kept && (other == replies || (other == prepared && RESULT_BEFORE_COMMIT)) ->
            is_answered_truly = runs > 0 && other == replies;
            assert(is_answered_truly)
        }
        break
    :: atomic { answer == kept && other == forgotten && RERUN_IF_FORGOTTEN -> take_effect() }
        break
    :: atomic { answer == recalled || (answer == undecided && RERUN_WHILE_UNDECIDED) -> take_effect() }
        break
    :: skip -> break /* The recall times out or the replies are forgotten.  The client gets an error. */
    od;
    number = acknowledged
}

init {
    atomic {
        c_code { now.bug = getenv("BUG") ? atoi(getenv("BUG")) : 0; };
        run Origin();
        run Attempt();
        run Attempt();
        run Attempt()
    }
}
