"""Log messages with hostile text, and on a full disk."""

from __future__ import annotations

import json
import logging
from contextlib import closing
from pathlib import Path

import pytest

import redraft
from redraft.base.recent_log import _CLUSTER_TEMPLATES, RecentLog
from redraft.cli.serve.logs import JsonFormatter, LineFormatter, LogFile


def failure(text: str) -> logging.LogRecord:
    with pytest.raises(KeyError) as raised:
        raise KeyError(text)
    trace = (raised.type, raised.value, raised.tb)
    return logging.LogRecord(
        "redraft.node", logging.ERROR, "", 0, "group %d: %s %s", (7, text, raised.value), trace
    )


def test_log_lines_keep_text_as_text() -> None:
    """A message can't forge a line, or steer a terminal."""
    record = failure("a\r\n\x1b[2J")
    assert r"group 7: a\r\n\x1b[2J" in LineFormatter(coloured=False).format(record)
    line = JsonFormatter().format(record)
    assert line.isprintable()
    assert "KeyError" in json.loads(line)["traceback"]


def test_recent_log_has_places_of_errors_and_not_their_text() -> None:
    """An exception may name a key."""
    recent = RecentLog()
    recent.emit(failure("private"))
    assert "private" not in recent.lines[0]
    assert "group 7: (redacted) KeyError" in recent.lines[0]
    assert "in failure" in recent.lines[0]


def test_log_file_on_a_full_disk_falls_back_to_stderr(capsys: pytest.CaptureFixture[str]) -> None:
    """The message that the disk is full must get out."""
    with closing(LogFile(Path("/dev/full"))) as handler:
        handler.emit(logging.makeLogRecord({"msg": "full"}))
    assert capsys.readouterr().err == "full\n"


@pytest.mark.parametrize("beginning", _CLUSTER_TEMPLATES)
def test_harmless_templates_are_those_of_existing_messages(beginning: str) -> None:
    """If a message is reworded and its entry is not, `redraft debug` redacts its arguments."""
    sources = (path for path in Path(redraft.__file__).parent.rglob("*.py") if path.name != "recent_log.py")
    assert any(beginning in path.read_text() for path in sources)
