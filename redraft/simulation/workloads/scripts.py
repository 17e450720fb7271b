"""Wraps the commands of a transaction (`redraft.simulation.workloads.transactions`) in a Lua script.

Scripts are checked in the same history as other transactions.  Most declare only some of their keys.  Once
an EVAL has been answered, every node must know the script by its SHA-1.
"""

from __future__ import annotations

import random
from collections.abc import Sequence

from redraft.accel.words import split_request
from redraft.transactions.scripting.programs import sha1hex

SCRIPT = rb"""
local function encode(value)
  if not value then return "$-1\r\n" end
  if type(value) == "number" then return ":" .. value .. "\r\n" end
  if type(value) == "string" then return "$" .. #value .. "\r\n" .. value .. "\r\n" end
  if value.ok then return "+" .. value.ok .. "\r\n" end
  if value.err and (value.err:find("^OOM") or value.err:find("^MISCONF")) then error(value) end
  if value.err then return "-" .. value.err .. "\r\n" end
  for at, item in ipairs(value) do value[at] = encode(item) end
  return "*" .. #value .. "\r\n" .. table.concat(value)
end
local function call(name, ...)
  if name ~= "KEYS" or #ARGV % 3 == 0 then return redis.pcall(name, ...) end
  local keys, cursor = {}, "0"
  repeat
    local page = redis.call("SCAN", cursor, "MATCH", (...), "COUNT", #ARGV % 3)
    for _, key in ipairs(page[2]) do keys[#keys + 1] = key end
    cursor = page[1]
  until cursor == "0"
  return keys
end
if ARGV[1] ~= "" then
  local bit = redis.call("INCR", ARGV[1]) % 2
  for at = 2, #ARGV do ARGV[at] = string.gsub(ARGV[at], "#$", bit) end
end
local replies, at = {}, 2
while ARGV[at] do
  replies[#replies + 1] = encode(call(unpack(ARGV, at + 1, at + ARGV[at])))
  at = at + ARGV[at] + 1
end
return replies
"""
"""A script that runs the commands in ARGV, each prefixed by its length, and returns their RESP replies.

ARGV begins with the name of a counter that chooses among keys, or with an empty string.  KEYS is mostly
replaced by a loop of SCAN.
"""
VERSIONS = (SCRIPT, b"#!lua flags=allow-cross-slot-keys" + SCRIPT)
LIBRARY = b"#!lua name=simulated\nredis.register_function('run', function(KEYS, ARGV)%bend)" % SCRIPT


class Scripts:
    """A builder of script calls, which switches from EVAL to EVALSHA after the first success."""

    def __init__(
        self, rng: random.Random, declared_share: float = 0.5, *, may_have_flags: bool = True
    ) -> None:
        self._rng, self._declared_share = rng, declared_share
        self._source = rng.choice(VERSIONS) if may_have_flags else SCRIPT
        self.declares_all = declared_share == 1
        self._source += b"-- All keys are declared.\n" * self.declares_all
        self._is_stored = False

    def call(
        self, commands: Sequence[list[bytes]], pointer: bytes = b"", *, is_function: bool = False
    ) -> list[bytes]:
        """Return an EVAL, EVALSHA or FCALL command that executes `commands`."""
        keys = [
            key
            for words in commands
            for key in words[1 : None if self.declares_all else 2]
            if b"{" in key and self._rng.random() < self._declared_share
        ]
        arguments = [word for words in commands for word in (b"%d" % len(words), *words)]
        script = [b"EVALSHA", sha1hex(self._source)] if self._is_stored else [b"EVAL", self._source]
        return [
            *([b"FCALL", b"run"] if is_function else script),
            b"%d" % len(keys),
            *keys,
            pointer,
            *arguments,
        ]

    def replies_in(self, reply: bytes, *, is_function: bool = False) -> list[bytes]:
        """Split the reply of a successful script into the replies of its commands."""
        self._is_stored |= not is_function
        return split_request(reply)
