"""The decoding of groups' answers to transaction steps."""

import pytest

from redraft.base.resp import error
from redraft.commands.errors import NO_LEADER, NO_QUORUM, OVER_MEMORY
from redraft.commands.reply import OK, REFUSED, bulk
from redraft.node.runtime.questions import Answer
from redraft.replica.proposals import FENCED, MISCONF
from redraft.replica.request import TRYAGAIN
from redraft.replica.state.group_transactions import CHANGED, NO, RESERVED, UNKNOWN, UNMET, YES
from redraft.transactions.commit.step_results import NOT_FORWARDED, Result, result_of

REPLIES = {
    Result.YES: [YES, b"+YES 0 2\r\n"],
    Result.NO: [NO],
    Result.REPLIES: [bulk(error(NO_QUORUM))],
    Result.DONE: [OK, UNKNOWN],
    Result.CONFLICT: [CHANGED, UNMET],
    Result.RESERVED: [RESERVED],
    Result.REFUSED: [REFUSED],
    Result.NOT_EXECUTED: [error(NO_LEADER), error(OVER_MEMORY), TRYAGAIN, MISCONF, FENCED, error(b"ERR no")],
    Result.NOT_FORWARDED: [NOT_FORWARDED],
    Result.UNKNOWN: [error(NO_QUORUM)],
}


@pytest.mark.parametrize("result", Result)
def test_each_reply_to_a_step_has_its_result(result: Result) -> None:
    assert {result_of(Answer(reply)) for reply in REPLIES[result]} == {result}
