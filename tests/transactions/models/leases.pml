/*
 * Coordinators that lock the same key in each of three groups (`Commit.lock` in transactions/commit/protocol.py).
 *
 * Each asks all groups at once.  It queues at the lowest that refuses, and meanwhile unlocks the higher ones.
 * Steps arrive in any order.  No wait times out, so a deadlock is an error.
 *
 * The environment variable BUG breaks one rule.  The comment on each bug names the check that finds it.
 */

#define HIGHER_LEASES_KEPT (bug == 1) /* has_ended */
#define UNLOCK_NOT_AWAITED (bug == 2) /* has_all_locks */
#define QUEUE_IGNORED (bug == 3) /* makes_progress */

#define GROUPS 3
#define NODES 3
#define BIT(n) (1 << (n))
#define HAS(set, n) (((set) >> (n)) & 1)
#define ALL (BIT(GROUPS) - 1)
#define MAY_LOCK(g) (!holder[g] && (QUEUE_IGNORED || len(queue[g]) == 0 || queue[g] ? [eval(me)]))

mtype = { asking, waiting, done };
byte holder[GROUPS], ended, bug;
chan queue[GROUPS] = [NODES] of { byte };

hidden byte has_ended, has_all_locks, makes_progress;

inline lock(g) {
    locking = locking & ~BIT(g);
    if
    :: MAY_LOCK(g) || holder[g] == me ->
        holder[g] = me;
        granted = granted | BIT(g);
        if
        :: queue[g] ?? [eval(me)] -> queue[g] ?? eval(me)
        :: else
        fi
    :: else ->
        makes_progress = !(queue[g] ?? [eval(me)]);
        assert(makes_progress)
    fi
}

#define LOCK(g) d_step { HAS(locking, g) -> lock(g) }
#define UNLOCK(g) \
    d_step { HAS(unlocking, g) -> unlocking = unlocking & ~BIT(g); holder[g] = (holder[g] == me -> 0 : holder[g]) }

proctype Coordinator(byte me) {
    /* The groups to which each step is on its way, and those whose leases the coordinator counts on. */
    byte locking = ALL, unlocking, granted, lowest;
    mtype phase = asking;
end:
    do
    :: LOCK(0)
    :: LOCK(1)
    :: LOCK(2)
    :: UNLOCK(0)
    :: UNLOCK(1)
    :: UNLOCK(2)
    :: d_step {
        phase == asking && !locking && granted != ALL ->
        lowest = (!HAS(granted, 0) -> 0 : (!HAS(granted, 1) -> 1 : 2));
        unlocking = unlocking | (HIGHER_LEASES_KEPT -> 0 : granted & ~(BIT(lowest) - 1));
        granted = granted & (BIT(lowest) - 1);
        queue[lowest] ! me;
        phase = waiting
    }
    :: d_step {
        phase == waiting && MAY_LOCK(lowest) && (!unlocking || UNLOCK_NOT_AWAITED) ->
        locking = ALL & ~granted;
        phase = asking
    }
    :: d_step {
        phase == asking && granted == ALL ->
        has_all_locks = holder[0] == me && holder[1] == me && holder[2] == me;
        assert(has_all_locks);
        unlocking = ALL;
        phase = done;
        ended++
    }
    od
}

init {
    atomic {
        c_code { now.bug = getenv("BUG") ? atoi(getenv("BUG")) : 0; };
        run Coordinator(1);
        run Coordinator(2);
        run Coordinator(3)
    }
    timeout -> d_step { has_ended = ended == NODES; assert(has_ended) }
}
