"""A Redis replica gets the values of modules' types, and not the commands that clients have sent."""

from __future__ import annotations

import pytest

from redraft.commands.generic.dialects import Dialect
from redraft.tools.backup.propagation import Propagation
from redraft.tools.backup.recipient import Recipient
from redraft.tools.client import TransferError
from tests.support.commands.executors import executed
from tests.support.commands.json_documents import ask, with_document, words_of

LARGE = '{"a":[1,[2]],"o":{"n":7,"é":1},"format":0,"s":"%s"}' % ("x" * 5000)


@pytest.mark.parametrize(
    ("line", "sent"),
    [
        ("JSON.NUMINCRBY small $.n 1", None),
        ("JSON.SET k $ " + LARGE, None),
        ('JSON.MERGE k $ {"b":2}', None),
        ("JSON.DEL k $.a[?(@!=1)]", None),
        ("JSON.MSET k p {} k p.q 1", None),
        ("JSON.ARRPOP k FORMAT EXPAND $.a 0", None),
        ('JSON.MERGE k o {"é":null}', 'JSON.SET k $["o"] {"n":7}'),
        ("JSON.NUMPOWBY k o.n 2", 'JSON.SET k $["o"]["n"] 49'),
        ("JSON.SET k $.a [0.10] FPHA FP16 XX", 'JSON.SET k $["a"] [0.1]'),
        ("JSON.DEL k $.a[-1]", 'JSON.SET k $["a"] [1]'),
        ("JSON.FORGET k $.a[1]", 'JSON.DEL k $["a"][1]'),
        ("JSON.ARRAPPEND k a 1E2", 'JSON.ARRAPPEND k $["a"] 100.0'),
        ("BF.ADD new a", None),
        ("BF.RESERVE new 0.1 5", None),
        ("BF.ADD f b", "BF.MADD f b"),
        ("BF.INSERT f TIGHTENING 0.3 ITEMS a b refused", "BF.MADD f b"),
    ],
    ids=lambda each: str(each)[:30],
)
def test_a_replica_gets_the_whole_value_or_its_changed_part(line: str, sent: str | None) -> None:
    primary, replica = with_document(LARGE), with_document(LARGE)
    for ctx in (primary, replica):
        ask(ctx, 'JSON.SET small $ {"n":1}')
        ask(ctx, "BF.INSERT f CAPACITY 2 NONSCALING ITEMS a")
    propagation = Propagation(primary.keyspace)
    ask(primary, line, proto=3)
    [[effect]] = propagation.take_events()
    assert effect.words == words_of(sent) if sent else effect.words[0] == b"RESTORE"
    executed(replica, [effect.words], 2)
    assert ask(replica, "DUMP", effect.words[1]) == ask(primary, "DUMP", effect.words[1])


def test_valkey_gets_no_bloom_filter_whatever_the_setting() -> None:
    """Its own module would reject the value, and the link would stay up."""
    with pytest.raises(TransferError, match=r"'f' .* Valkey's modules can't load"):
        Recipient(Dialect.VALKEY, ["MBbloom--"]).command([b"BF.MADD", b"f", b"a"])
