"""Replicates a change to a large JSON document to Redis replicas without resending all of it.

RedisJSON and valkey-json agree only on the simplest writes.  A replica therefore receives JSON.SET,
JSON.ARRAPPEND or JSON.DEL, with canonical values and a path of plain names and indexes.  If those cannot
express the change, it receives the whole document.
"""

from __future__ import annotations

import re
from itertools import takewhile
from typing import Final

from redraft.commands.arguments import INT64_MAX
from redraft.commands.command import Executed, Words
from redraft.commands.json import text
from redraft.commands.json.matches import existing
from redraft.commands.json.paths.path import parse_path
from redraft.commands.json.paths.values import Work
from redraft.commands.json.value_replies import FORMAT

_PLAIN_STEP: Final = re.compile(rb'\d+|"[\w :@/.-]+"')


def changed_part(done: Executed) -> Words | None:
    """Return the command that repeats a JSON write on a Redis replica, or None to resend the document."""
    words, work = done.words, Work(INT64_MAX)
    name = words[0].lower().replace(b"json.forget", b"json.del")
    has_path = len(words) > (3 if name == b"json.strappend" else 2) and words[2].lower() != FORMAT
    if not has_path or (steps := parse_path(words[2], work).steps) is None:
        return None
    plain = list(takewhile(_PLAIN_STEP.fullmatch, map(text.write, steps)))
    path = b"$" + b"".join(b"[%b]" % step for step in plain)
    if len(plain) == len(steps) and name == b"json.arrappend":
        return [b"JSON.ARRAPPEND", done.name, path, *(text.write(text.parse(word)) for word in words[3:])]
    if len(plain) == len(steps) and name == b"json.del":
        return [b"JSON.DEL", done.name, path]
    if not plain:  # In valkey-json, JSON.SET of the root would drop the expiry time.
        return None
    document = existing(done.reader, done.key, work)
    [value] = parse_path(path, work).values(document.root, work)
    return [b"JSON.SET", done.name, path, document.expand(document.outline(value))]
