"""The table of what visitors send, and of the replies that they must get (`visitors`).

$k $o  keys of the first group that must never exist     $x  the same in the last group
$u     the same in a slot that may have no owner         $s  a key that is used once
$n     a name that is used once                          $b  a database that is used once
$t     another key that is used once, in the last group
$d $f $g  a dump of libraries, one of another type, and one that is cut short
"""

from __future__ import annotations

import shlex
from typing import NamedTuple

from redraft.base.greetings import PROXY_SIGNATURE
from redraft.commands.rdb.payload import add_footer
from redraft.transactions.scripting.programs import dump_libraries, sha1hex


class Exchange(NamedTuple):
    steps: str
    """Commands with a pattern for each reply, as in `PING => \\+PONG`.  One without must get no reply.

    An operator sends those that begin with `!`, on another connection.
    """
    port: str = "client"
    greeting: bytes = b""
    audited: int = 0
    """How many lines of the audit log must name the visitor at the last reply."""
    is_remote: bool = False
    """Whether the visitor comes from another machine, so that a password or protected mode keeps it out."""
    lists_keys: bool = False
    """Whether every slot must have an owner."""


_WRITE = "redis.call([[SET]],KEYS[1],1)"
_MULTI, _QUEUED, _ABORTED = r"MULTI => \+OK", r"\+QUEUED", "EXEC => -EXECABORT"
_SET = f"SET $k 1 => {_QUEUED}"
_LIBRARY = """#!lua name=visitor
local function peek(keys) return redis.call('EXISTS', keys[1]) end
redis.register_function{function_name = 'peek', callback = peek, flags = {'no-writes'}}
"""
DUMPS = {"$d": dump_libraries([_LIBRARY.encode()]), "$f": add_footer(b"?"), "$g": add_footer(b"\xf5\x09")}
_KEPT_OUT = "-NOAUTH|-DENIED"
_SHA = sha1hex(b"return 7").decode()
_BAD_SHEBANGS = ("#!lua", "#!perl\n", "#!lua x\n", "#!lua flags=x\n", '#!lua "\n', "#!lua flags=no-writes\n")
_BAD_LIBRARIES = (
    *("", "#!lua x\n", "#!lua name=a name=b\n", "#!lua\n", "#!lua name=-\n", "#!perl name=a\n"),
    *("#!lua name=a\n(", "#!lua name=a\n"),
)
_TWINS = "KEYS[1]..[[plumless]],KEYS[1]..[[buckeroo]]"
"""Two keys with the same CRC-32, and so with the same position in a scan."""
_OTHER_PROTOCOL = "SET $k 1 => -ERR Protocol error; SET $k 1"
EXCHANGES = (
    Exchange("; ".join(f"EVAL '{each} {_WRITE}' 1 $k => -ERR" for each in _BAD_SHEBANGS)),
    Exchange("; ".join(f"FUNCTION LOAD '{each}' => -ERR" for each in _BAD_LIBRARIES)),
    Exchange(
        rf"EVAL_RO {_WRITE} 1 $k => -ERR Write; EVAL_RO 'return redis.call([[GET]],KEYS[1])' 1 $k => \$-1"
    ),
    Exchange(
        r"FUNCTION RESTORE $n => -ERR DUMP; FUNCTION RESTORE $d REPLACE => \+OK; FCALL_RO peek 1 $k => :0"
    ),
    Exchange(f"EVAL 'return 1 --{'x' * 4000}' 0 => :1|-ERR A script or library may"),
    Exchange(rf"FUNCTION LOAD REPLACE {shlex.quote(_LIBRARY + '--' + 'x' * 3000)} => \$7|-ERR All"),
    Exchange("FUNCTION RESTORE $f => -ERR given type; FUNCTION RESTORE $g => -ERR Failed loading"),
    Exchange("FUNCTION LOAD '#!lua name=a\nredis.log(redis.LOG_DEBUG,1)' => -ERR No functions"),
    Exchange("EVAL 'redis.log(redis.LOG_DEBUG,1) return #struct.pack([[f]],1e300)' 0 => :4"),
    Exchange(f"EVAL 'redis.call([[DEBUG]],[[HELP]]) {_WRITE}' 1 $k => -ERR"),
    Exchange(
        f"EVAL '{_WRITE} local s=([[x]]):rep(2^20):rep(33) redis.sha1hex(1)' 1 $k => -ERR The script needs"
    ),
    Exchange(r"EVAL 'return 1' 0 => :1; TIME => \*2"),
    Exchange(rf"{_MULTI}; SCAN x => {_QUEUED}; DEL $k $x => {_QUEUED}; EXEC => \*2\r\n-ERR", lists_keys=True),
    Exchange("EVAL 'return redis.call([[SCAN]],0,[[COUNT]],0)' 0 => -ERR syntax", lists_keys=True),
    Exchange(r"SCAN 0 MATCH $k => \*2; SCAN => -ERR wrong; SCAN 0 MATCH $k => \*2", lists_keys=True),
    Exchange(rf"SELECT $b => \+OK; {_MULTI}; FLUSHDB => {_QUEUED}; EXEC => \*1", audited=1),
    Exchange(rf"{_MULTI}; DBSIZE => {_QUEUED}|-CROSSSLOT; DISCARD => \+OK", "primary"),
    Exchange(rf"CLIENT REPLY OFF; GET $k; CLIENT REPLY ON => \+OK; {'x' * 400} $k => -ERR unknown"),
    Exchange(rf"{_MULTI}; SETRANGE $k 536870911 {'x' * 400} => -ERR|{_QUEUED}; DISCARD => \+OK"),
    Exchange(
        rf"CLIENT TRACKING ON => \+OK; SETRANGE $k 536870911 {'x' * 400} => -ERR; GET {'x ' * 200} => -ERR"
    ),
    Exchange(f"SET $k 1 => {_KEPT_OUT}; HELLO 2 => {_KEPT_OUT}; MULTI => {_KEPT_OUT}", is_remote=True),
    Exchange(r"QUIT => \+OK; SET $k 1", is_remote=True),
    Exchange(f"MSET {'$k 1 ' * 10} => -ERR Protocol|-DENIED; SET $k 1", is_remote=True),
    Exchange(rf"CLIENT ID => :|{_KEPT_OUT}; SET $k 1 => -", "sentinel", is_remote=True),
    Exchange(
        f"{_MULTI}; SCRIPT LOAD 'return 7' => {_QUEUED}; EVALSHA {_SHA} 0 => {_QUEUED}; "
        r"EXEC => \*2.*:7\r\n$"
    ),
    Exchange(
        f"{_MULTI}; SCRIPT EXISTS {_SHA} => {_QUEUED}; EVAL 'return 7' 0 => {_QUEUED}; "
        r"EXEC => \*2.*:7\r\n$"
    ),
    Exchange(
        f"{_MULTI}; TIME => {_QUEUED}; GET $k => {_QUEUED}; TIME => {_QUEUED}; DEL $k => {_QUEUED}; "
        r"EXEC => \*4\r\n\*2.*\$-1\r\n\*2"
    ),
    Exchange(r"GET $k => \$-1; QUIT => \+OK; SET $k 1"),
    Exchange(rf"{_MULTI}; {_SET}; QUIT => \+OK; EXEC"),
    Exchange(r"EXEC now => -EXECABORT; PING a b => -ERR wrong; EXISTS $k => :0"),
    Exchange("; ".join([_MULTI, *[f"SET $k {'x' * 250} => {_QUEUED}"] * 6, r"DISCARD => \+OK"])),
    Exchange(r"PING a b => -ERR wrong"),
    Exchange(f"{_MULTI}; {_SET}; HELLO 2 AUTH $n $n => -ERR; {_ABORTED}"),
    Exchange(f"{_MULTI}; {_SET}; FT.DROPINDEX $n DD => -ERR; {_ABORTED}"),
    Exchange(f"{_MULTI}; FT.SEARCH $n * => {_QUEUED}; {_SET}; {_ABORTED}"),
    Exchange(r"SUBSCRIBE $n => \*3; SET $k 1 => -ERR Can't; RESET => \+RESET; GET $k => \$-1"),
    Exchange(r"AUTH $n $n => -WRONGPASS; PING => \+PONG"),
    Exchange(
        r"ACL SETUSER visitor on nopass ~* +@all -get -keys -eval => \+OK; AUTH visitor any => \+OK; "
        r"GET $k => -NOPERM; SCAN 0 MATCH $k => \*2; KEYS * => -NOPERM; EVAL return 0 => -NOPERM; "
        f"{_MULTI}; GET $k => -NOPERM; {_ABORTED}"
    ),
    Exchange(
        r"ACL SETUSER narrow on nopass ~untouched* +@all => \+OK; AUTH narrow any => \+OK; "
        "SORT $k BY * STORE $k => -ERR BY option; EVAL 'return 1' 1 $n => -NOPERM"
    ),
    Exchange(
        r"ACL SETUSER counter on nopass +dbsize => \+OK; AUTH counter any => \+OK; DBSIZE => :; "
        "SCAN 0 => -NOPERM"
    ),
    Exchange(
        rf"ACL SETUSER $n on nopass ~* +@all => \+OK; AUTH $n any => \+OK; {_MULTI}; {_SET}; "
        rf"PING => {_QUEUED}; !ACL SETUSER $n -set -ping => \+OK; EXEC => \*2\r\n-NOPERM.*-NOPERM; "
        "ACL DELUSER $n => :1"
    ),
    Exchange(
        rf"!ACL SETUSER idle on nopass => \+OK; {_MULTI}; AUTH idle any => {_QUEUED}; {_SET}; "
        r"EXEC => \*2\r\n.*-NOPERM"
    ),
    Exchange("ACL DELUSER $n => :0", audited=1),
    Exchange(
        f"{_MULTI}; CLIENT KILL USER $n => {_QUEUED}; GET $k => {_QUEUED}; EXEC => \\*2\r\n-", audited=1
    ),
    Exchange(r"PING => \+PONG; SENTINEL MASTERS => \*; SET $k 1 => -ERR; QUIT => \+OK", "sentinel"),
    Exchange(f"SET $k 1 => -MOVED; {_MULTI}; FLUSHALL => -READONLY; {_ABORTED}", "replica"),
    Exchange("EVAL 'redis.call([[SET]],ARGV[1],1)' 0 $k => -", "replica"),
    Exchange(f"MSET $k 1 $o 1 => -CROSSSLOT; EVAL {_WRITE} 2 $k $o => -CROSSSLOT", "primary"),
    Exchange(f"{_MULTI}; SET $k 1 => \\+|-MOVED; SET $o 1 => \\+|-MOVED; EXEC => -CROSSSLOT", "primary"),
    Exchange(r"PING => \+PONG; POST /; SET $k 1"),
    Exchange("SET $k 1", greeting=b"GET / HTTP/1.1\r\n"),
    Exchange(_OTHER_PROTOCOL, greeting=PROXY_SIGNATURE),
    Exchange(_OTHER_PROTOCOL, greeting=b"SSH-2.0\r\n"),
    Exchange("DEL $k $x => :0; EXISTS $k $x => :0; UNLINK $k $u => :0"),
    Exchange("EXISTS $k $u => :0"),
    Exchange(r"SUNION $k $u => \*0"),
    Exchange(r"SMOVE $k $x 1 => :0; SORT_RO $k BY none* => \*0|-"),
    Exchange(r"SUNIONSTORE $k $x => :0; ZUNION 2 $k $x => \*0"),
    Exchange(rf"HEXPIRE $k 1 FIELDS 1 f => \*1; {_MULTI}; HEXPIRE $k 1 FIELDS 1 f => {_QUEUED}; EXEC => \*1"),
    Exchange("EVAL 'redis.call([[RANDOMKEY]]) return 1' 0 => :1", lists_keys=True),
)
WITH_SCRATCH_KEYS = (
    Exchange(
        r"SELECT $b => \+OK; RPUSH $s 1 2 => :2; BLPOP $s 0.01 => \*2; MULTI => \+OK; EXEC => \*0; "
        r"BLPOP $s 0.01 => \*2; BLPOP $s 0.01 => \*-1; EXISTS $s => :0"
    ),
    Exchange(
        r"XGROUP CREATE $s g 0 MKSTREAM => \+OK; XADD $s 1 f v => \$3; "
        r"XREADGROUP GROUP g c STREAMS $s > => \*1; "
        r"XREADGROUP GROUP g d BLOCK 200 CLAIM 50 STREAMS $s > => \*1.*1-0|\*-1; DEL $s => :1"
    ),
    Exchange("; ".join([f"RPUSH $s {'x' * 70} y z => :3", *[r"BLPOP $s 0.01 => \*2"] * 3])),
    Exchange(rf"SET $s {'x' * 700} => \+OK; STRLEN $s => :700; DEL $s => :1"),
    Exchange(rf"RPUSH $s {'x ' * 150} => :150; RENAME $s $t => \+OK; LLEN $t => :150; DEL $s $t => :1"),
    Exchange(
        r"SELECT $b => \+OK; "
        rf"EVAL 'for _,k in ipairs{{{_TWINS}}} do redis.call([[SET]],k,1) end' 1 $s => \$-1; "
        "EVAL 'local c,n=0,0 repeat local r=redis.call([[SCAN]],c,[[COUNT]],1) c,n=r[1],n+#r[2] "
        f"until c==[[0]] return n' 0 => :2; EVAL 'return redis.call([[DEL]],{_TWINS})' 1 $s => :2",
        lists_keys=True,
    ),
    Exchange(rf"MSETEX 1 $s {'x' * 400} => :1; STRLEN $s => :400; DEL $s => :1"),
    Exchange(
        rf"SET $s 1 => \+OK; {_MULTI}; GET $s => {_QUEUED}; OBJECT FREQ $s => {_QUEUED}; "
        rf"DEL $s => {_QUEUED}; EXEC => \*3\r\n\$1\r\n1\r\n(:|-ERR An LFU).*:1"
    ),
    Exchange(
        r"SELECT $b => \+OK; SET $s 1 => \+OK; EVAL 'redis.call([[DEL]],KEYS[1]) "
        r"return redis.call([[RANDOMKEY]]) or redis.call([[RANDOMKEY]])' 1 $s => \$-1",
        lists_keys=True,
    ),
    Exchange(
        rf"SELECT $b => \+OK; SET $s {'x' * 700} => \+OK; EVAL 'redis.call([[SET]],KEYS[1],([[x]]):rep(700)) "
        r"return redis.call([[FLUSHDB]])' 1 $t => \+OK; EXISTS $s $t => :0",
        audited=1,
        lists_keys=True,
    ),
)
