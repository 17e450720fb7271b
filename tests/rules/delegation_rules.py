"""The rules for scripts and transactions that a node delegates to the leader of their keys."""

from __future__ import annotations

from tests.rules import Rule, Section

DELEGATION = Section(
    "Delegation",
    "A client's node, the *origin*, can send scripts and transactions (*jobs*) to a leader. The jobs have a "
    "sequence number in the origin's session with one of their own groups, the *session group*. "
    "To *recall* them, the origin sends a write that does nothing under the same number.",
)

RESULTS_COMMITTED_WITH_WRITES = Rule(
    "The commit that has a job's writes also stores its result in the session group, even if it writes no "
    "key there.",
    without_it="The leader's reply is lost, the recall finds no result, and the job runs twice.",
    mutations=(
        "receipt-not-stored",
        "session-group-left-out-of-commit",
        "round-without-receipts",
        "divided-receipt-not-stored",
    ),
)
RECALL_BEFORE_RERUN = Rule(
    "An origin runs a delegated job itself only after the leader has declined it or a recall has succeeded.",
    without_it="A leader commits a job and dies, and the origin runs the job again.",
    mutations=("jobs-rerun-without-recall",),
)
RECALLED_JOBS_NEVER_COMMIT = Rule(
    "The session group rejects a write set or a `PREPARE` whose jobs were recalled. A mixed vote leaves "
    "out their write.",
    without_it="Both a slow leader and the origin commit the job.",
    mutations=("write-set-ignores-recall", "prepare-ignores-recall", "mixed-vote-ignores-recall"),
)
RECALL_WAITS_FOR_DECISION = Rule(
    "After the session group has voted yes, a recall is undecided until the job's write is decided. "
    "Only `COMMIT` stores the results.",
    without_it="A recalled job is committed and runs twice. Or a client gets the result of an aborted job.",
    mutations=("vote-leaves-receipt-unused", "results-kept-after-abort", "partial-commit-frees-receipt"),
)
KEPT_REPLIES_ARE_OWN = Rule(
    "The receipt of divided writes says where their replies begin in each group. An origin reads them there "
    "only if it has divided its writes as the sequencer has, and otherwise reports an unknown outcome.",
    without_it="A client gets the replies to other commands.",
    mutations=("replies-of-first-write-read", "slot-map-unchecked"),
)
SEQUENCER_ADDS_NO_GROUP = Rule(
    "An origin that loses the sequencer recalls its work through that work's own groups.",
    without_it="The loss of the sequencer's group stops all work that spans groups.",
    mutations=("lost-sequencer-awaited",),
)
DELEGATION_KEEPS_ORDER = Rule(
    "If a leader commits only the first jobs that it was sent, the others stay ahead of all later jobs.",
    without_it="The scripts of a pipeline take effect out of order.",
    mutations=("returned-jobs-overtaken",),
)
DELEGATION_KEEPS_PERMISSIONS = Rule(
    "A delegated script has its caller's permissions, and its origin reports a denial.",
    without_it="A user writes forbidden keys by sending a script to a follower.",
    mutations=("delegate-ignores-permissions",),
)
LONG_SCRIPTS_RUN_AT_ORIGIN = Rule(
    "A leader declines another node's script if it runs for long, or would wait behind a long script.",
    without_it="`SCRIPT KILL` finds nothing at the client's node, and an endless script stops the leader.",
    mutations=("long-script-not-declined",),
)
SCRIPT_HANGS_ONE_NODE = Rule(
    "An origin runs a recalled script unless the delegate's last sign of life since then was that it is "
    "computing. Jobs that have come back are delegated again only to the successor of a live delegate.",
    without_it="One script hangs the leader and then its origin, and the group has no quorum.",
    mutations=(
        "hung-script-rerun",
        "silent-delegate-suspected",
        "late-close-trusted",
        "returned-jobs-sent-again",
    ),
)
