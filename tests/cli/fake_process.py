"""Stands in for a supervisor's process: speaks its protocol, and does what files beside the directory say.

`DIR.script-K` has a word for each start of process K; further starts serve.  `DIR.events` gets what happens.
It runs without site packages, so that it starts at once.
"""

import json
import os
import signal
import sys
import zlib

number = int(sys.argv[-1])
assignment = json.loads(sys.stdin.readline())
top = assignment["flags"]["dir"]
own = f"{top}/processes/{number}" if number else top


def note(event: str) -> None:
    with open(f"{top}.events", "a") as file:
        file.write(f"{number} {event}\n")


def say(line: str) -> None:
    os.write(assignment["reports"], f"{line}\n".encode())


def end(word: str, code: int = 0) -> None:
    say(word)
    sys.exit(code)


with open(f"{top}.script-{number}", "a+") as script:
    script.seek(0)
    step, *rest = script.read().split() or ["serve"]
    script.truncate(0)
    script.write(" ".join(rest))
note("starts" if assignment["sponsor"] is None else f"joins through {assignment['sponsor']}")
if step == "fail":
    end("failed Its log is damaged.", 1)
if step == "removed":
    end("removed")
if step != "wait":
    os.makedirs(own, exist_ok=True)
    line = b'{"format":1,"hex_id":"a","incarnation":1,"stage":"formed"}\n'
    with open(f"{own}/identity.new", "wb") as file:
        file.write(line + b"%08x\n" % zlib.crc32(line))
    os.replace(f"{own}/identity.new", f"{own}/identity")
    note("serves")
    say("serving machine")
if step == "late":
    end("removed")
if step == "die":
    os.kill(os.getpid(), 9)
if step == "signalled":
    end(step)
if step == "shutdown":
    sys.exit(0)
if step == "freeze":
    os.kill(os.getpid(), signal.SIGSTOP)
if step == "deadlock":
    signal.pause()
while step == "compute" and not os.path.exists(f"{top}.computed"):
    pass
for order in sys.stdin:
    if order == "ping\n":
        say("pong")
        continue
    note(order.strip())
    if order == "stop\n":
        break
    if step != "stay":
        end("removed")
