"""The sites in transactions, scripts and pipelines."""

from __future__ import annotations

import random
from collections.abc import Collection
from math import inf
from typing import Any

from redraft.node.runtime.scheduler import current_task
from redraft.server.execution.joined_pipeline import JoinedPipeline
from redraft.simulation.faults.sites.site import (
    SELDOM,
    Method,
    Site,
    returns,
)
from redraft.transactions.batching.contended_keys import ContendedKeys
from redraft.transactions.batching.quorums import Quorums
from redraft.transactions.commit.protocol import Commit
from redraft.transactions.commit.steps import Steps
from redraft.transactions.requests.delegation import Delegation
from redraft.transactions.requests.transaction import Retries
from redraft.transactions.workspace.workspace import Workspace


def _any_group(rng: random.Random, first_silent: Method, steps: Steps, groups: Collection[int]) -> Any:
    return first_silent(steps, groups) or rng.choice(sorted(groups) or [0])


def _all_keys(_rng: random.Random, _among: Method, _contended: ContendedKeys, keys: list[bytes]) -> Any:
    return list(dict.fromkeys(keys))


def _forget_voters(_rng: random.Random, _review: Method, quorums: Quorums) -> None:
    quorums._names, quorums.differ = {}, True


def _end_slice(_rng: random.Random, execute: Method, *arguments: object, **options: object) -> Any:
    current_task().slice_end_ms = -inf
    return execute(*arguments, **options)


SITES = {
    "group is lost": Site(Steps, "has_lost_group", returns(True)),
    "group is silent": Site(Steps, "first_silent", _any_group, SELDOM),
    "transaction is late": Site(Retries, "is_late", returns(True), SELDOM),
    "retry pauses": Site(Retries, "should_pause", returns(True)),
    "keys are contended": Site(ContendedKeys, "among", _all_keys),
    "keys are uncontended": Site(ContendedKeys, "among", returns([])),
    "sequencer is crowded": Site(ContendedKeys, "is_crowded", returns(True)),
    "voters are unknown": Site(Quorums, "review", _forget_voters, (1.0,)),
    "reply awaits commit": Site(Commit, "may_answer_early", returns(False)),
    "jobs are recalled": Site(Delegation, "is_wanted", returns(False), SELDOM),
    "step joins workspace": Site(JoinedPipeline, "_is_cheaper_alone", returns(False), (1.0,)),
    "job yields": Site(Workspace, "execute", _end_slice, SELDOM),
}  # fmt: skip
REMOTE_SITES: dict[str, Site] = {}
