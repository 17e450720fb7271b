"""The checkers by name, and the error with which one of them ends a run."""

from __future__ import annotations

from enum import Enum


class Checker(Enum):
    """The check that has failed a run.  Each mutation names the check that must catch it."""

    # ---- after each step ----
    ELECTIONS = "elections"
    LOGS = "logs"
    COMMITS = "commits"
    DURABILITY = "durability"
    RECOVERY = "recovery"
    MEMBERSHIP = "membership"
    SLOTS = "slots"
    LEASES = "leases"
    READS = "reads"
    WRITES = "writes"
    CLUSTER_TIME = "cluster time"
    SEMANTICS = "semantics"
    ATOMIC_COMMIT = "atomic commit"
    LOCK_RULES = "lock rules"
    CRASH_LOOPS = "crash loops"
    ASSERTIONS = "assertions"
    """An assertion in a node failed, or any other unexpected exception occurred."""

    # ---- what clients see ----
    LINEARIZABILITY = "linearizability"
    SERIALIZABILITY = "serializability"
    REPLIES = "replies"
    VALUES = "values"
    WATCH = "watch"
    QUEUES = "queues"
    MESSAGES = "messages"
    CACHES = "caches"
    FIELD_EXPIRY = "field expiry"
    TIME_TO_LIVE = "time to live"
    ONE_TIME = "one time"
    SEARCH = "search"
    CHANGES = "change streams"
    BACKUPS = "backups"

    # ---- progress ----
    ANSWERS = "answers"
    WAKE_UPS = "wake-ups"
    UNLOCKING = "unlocking"
    CONVERGENCE = "convergence"
    REPLICAS = "replicas"
    LEFTOVERS = "leftovers"
    AVAILABILITY = "availability"
    CONTACTS = "contacts"
    LONG_OPERATIONS = "long operations"
    LAYOUT = "layout"
    FULL_DISKS = "full disks"

    SCENARIO = "scenario"
    """An event that a scenario waited for didn't happen.  This never counts as catching a mutation."""

    def require(self, condition: bool, message: str) -> None:
        if not condition:
            raise ViolationError(self, message)


class ViolationError(Exception):
    """Raised when a checker finds that a run has broken a rule."""

    def __init__(self, checker: Checker, message: str) -> None:
        super().__init__(message)
        self.checker = checker
