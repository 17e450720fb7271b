"""Forms of requests for what streams have gained since Redis 7.2."""

from __future__ import annotations

import re
from collections.abc import Sequence

GROUP_FORMS = """
    XADD <key> <ms>-* f v; XADD <key> <ms>-* f v | XADD <key> <rule> <trim> <ms>-* f v | XDEL <key> <id>
    XTRIM <key> <trim> <rule> | XDELEX <key> <rule> IDS 2 <id> <id> | XACK <key> <group> <id> <id>
    XACKDEL <key> <group> <rule> IDS 2 <id> <id> | XNACK <key> <group> <mode> IDS 2 <id> <id> <force>
    XREADGROUP GROUP <group> <name> <claim> <some> STREAMS <key> > | XREAD STREAMS <key> <key> + <id>
    XREADGROUP GROUP <group> <name> <claim> <some> STREAMS <key> <from>
    XREADGROUP GROUP <group> <name> CLAIM 0 <some> STREAMS a b > >
    XCLAIM <key> <group> <name> <idle> <id> <id> <force> IDLE <age> | XAUTOCLAIM <key> <group> <name> <idle> 0
    XGROUP SETID <key> <group> <id> <read> | XGROUP DELCONSUMER <key> <group> <name>
    XPENDING <key> <group> IDLE <idle> - + 9 | XPENDING <key> <group> | XINFO GROUPS <key>
    XINFO STREAM <key> FULL"""
GROUP_POOLS = {
    "key": "a | a | a | b", "group": "g | g | h", "name": "x | y | {}", "ms": "2 | 2 | 3",
    "id": "1-<n> | 1-<n> | 2-<n>", "n": "0 | 1 | 2 | 3 | 4", "rule": " | KEEPREF | DELREF | ACKED | ACKED",
    "trim": "MAXLEN 5 | MAXLEN ~ 4 | MINID <id>", "mode": "SILENT | FAIL | FATAL", "force": " | FORCE",
    "claim": " | CLAIM <idle>", "idle": "0 | 50000", "age": "0 | 100000 | 200000", "from": "> | 0",
    "some": " | COUNT 1 | COUNT 3 | NOACK COUNT 2", "read": " | ENTRIESREAD <n> | ENTRIESREAD 99",
}  # fmt: skip
TWO_GROUPS = "|".join(
    f"XGROUP CREATE {key} {group} 0 MKSTREAM|XREADGROUP GROUP {group} x CLAIM 0 STREAMS {key} >"
    + f"|XADD {key} 1-* f v" * 3
    for key in "ab"
    for group in "gh"
)
IDEMPOTENT_FORMS = """
    XADD a IDMP <pid> <iid> * f v | XADD a IDMP <pid> <iid> MAXLEN 3 * f v | XADD a IDMPAUTO <pid> * f <iid>
    XIDMPRECORD a <pid> <iid> 9000000000000-<iid> | XCFGSET a IDMP-MAXSIZE <size> | XINFO STREAM a"""
_TIME = re.compile(rb":1[78]\d{11}\r\n")
_IDLE = re.compile(rb"(?<=\r\n):(\d+)(?=\r\n:\d+\r\n)|(?<=\r\nidle\r\n):(\d+)|(?<=\r\ninactive\r\n):(\d+)")
_TREE_NODES = re.compile(rb"(radix-tree-nodes\r\n):\d+")


def known(words: Sequence[bytes], reply: bytes) -> bytes:
    """Round times, and remove the size of Redis's tree."""
    name = words[0].upper()
    reply = _TIME.sub(b":0\r\n", reply)
    if name in {b"XPENDING", b"XREADGROUP"} or (name == b"XINFO" and words[1:2] == [b"CONSUMERS"]):
        return _IDLE.sub(lambda found: b":%d" % (int(found[0][1:]) // 20_000), reply)
    return _TREE_NODES.sub(rb"\1", reply)
