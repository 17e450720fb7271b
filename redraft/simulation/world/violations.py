"""The checkers by name, and the error with which one of them ends a run."""

from __future__ import annotations

from enum import Enum


class Checker(Enum):
    """Who has found that a run is wrong.  A mutation names the one that must find it."""

    # ---- after each step ----
    ELECTIONS = "elections"
    LOGS = "logs"
    COMMITS = "commits"
    DURABILITY = "durability"
    RECOVERY = "recovery"
    MEMBERSHIP = "membership"
    SLOTS = "slots"
    SEMANTICS = "semantics"
    LOCK_RULES = "lock rules"
    CRASH_LOOPS = "crash loops"
    ASSERTIONS = "assertions"
    """The node's own, and any other exception."""

    # ---- what clients see ----
    LINEARIZABILITY = "linearizability"
    SERIALIZABILITY = "serializability"
    REPLIES = "replies"
    QUEUES = "queues"
    CACHES = "caches"
    FIELD_EXPIRY = "field expiry"
    SEARCH = "search"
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

    SCENARIO = "scenario"
    """A step of a directed scenario has not happened; this never counts as finding a mutation."""

    def require(self, condition: bool, message: str) -> None:
        """Raise ViolationError with a message, unless a condition holds."""
        if not condition:
            raise ViolationError(self, message)


class ViolationError(Exception):
    """A checker has found a broken rule."""

    def __init__(self, checker: Checker, message: str) -> None:
        super().__init__(message)
        self.checker = checker
