"""A site whose group 3 stops answering, and the locks that its groups hold."""

from __future__ import annotations

from redraft.accel.words import split_request
from redraft.replica.request import Request
from redraft.storage.keyspace.group_votes import Phase
from tests.support.server.harness import Site


def fail_group(site: Site, when: bytes | int) -> list[Request]:
    """From a request with this word on, or after so many, group 3 answers nothing; return what it gets."""
    execute, answered, lost = site.node.execute, list[Request](), list[Request]()

    def unless_failed(each: Request) -> None:
        if each.group != 3:
            execute(each)
        elif lost or (len(answered) == when if isinstance(when, int) else when in split_request(each.data)):
            lost.append(each)
        else:
            answered.append(each)
            execute(each)

    site.node.execute = unless_failed
    return lost


def locks(site: Site, group: int) -> list[list[bytes] | None]:
    votes = site.node.contexts[group].keyspace.transactions.votes.values()
    return [vote.keys for vote in votes if vote.phase in {Phase.PREPARED, Phase.LOCKED}]
