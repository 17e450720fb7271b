"""The situations that the manuals' examples assume, such as a running cluster or a backup from Monday.

A scene is a list of steps in one sandbox:

    $ PATTERN    runs each different example whose whole command matches the regular expression
    page NAME    runs all examples of the page NAME.md, in order; `page NAME FIRST` only if FIRST begins it
    COMMAND      prepares the next examples

A scene never contains an example itself.  Paragraphs for which a manual has no example are left out.
"""

from __future__ import annotations

import re
from pathlib import Path

from tests.compatibility.manual import Example, examples_of
from tests.compatibility.outcomes import Outcome, Outcomes
from tests.compatibility.sandbox import Sandbox

KEEPS_RUNNING = {
    r"redraft local": r"Ctrl-C|redis-cli",
    r"redraft server(?!.*&$)": r"serving clients",
    r"redis-benchmark .* -l ": r"SET: ",
    r"redraft import redis://(?!.*--cut-over)": r"In sync",
    r"redraft standby follow": r"has the source's data",
    r"redraft watch": r"Reading the stream",
    r"PSUBSCRIBE": r"psubscribe",
}
"""The commands that get a terminal of their own, and what each prints once it works."""
TOLD_IN_THE_TEXT = {
    r"tutorial: redraft server .*node-5.log.*": """retry 'redraft controller | grep "to group 5 *done"'""",
    r"tutorial: redraft digest": "kill $(cat /tmp/benchmark)",
}
"""What a page tells the reader to do after an example, such as to wait or to press Ctrl-C."""
SAME_OUTPUT = re.compile(r"redis-cli (?!.*(INFO|SLOWLOG|SLOT-STATS|CHANGES ADD))")
"""If a page shows the output of such a command, the candidate must print what the release prints."""
PRELUDE = """
    openssl rand -hex 32 > /etc/redraft/secret
    openssl rand -hex 32 > /etc/redraft/password
    founders=10.0.0.1:6379,10.0.0.2:6379,10.0.0.3:6379
    retry() {
        local end=$((SECONDS + 120))
        until eval "$1" &>/tmp/try; do
            ((SECONDS < end)) || { tail -n 3 /tmp/try /tmp/*.log; return 1; }
            sleep 0.1
        done
    }
    ready() { retry "redis-cli -h $1 -p ${2:-6379} DBSIZE"; }
    launch() {
        redraft server --listen $1:6379 --dir /tmp/$1 --cluster-secret-file /etc/redraft/secret "${@:2}" \\
            &>/tmp/$1.log &
    }
    node() { launch "$@"; ready $1; }
    stop() { local pid=$(cat $1/lock); kill $pid; retry "! kill -0 $pid"; }
    fill() { printf 'SET key:%d value\\n' {1..100} | redis-cli -h $1; }
    redis() { redis-server --bind $1 --protected-mode no --repl-diskless-sync-delay 0 --dir $(mktemp -d) \\
        --daemonize yes "${@:2}"; ready $1; }
    three() {
        for n in 1 2 3; do launch $1.$n --cluster $1.1:6379,$1.2:6379,$1.3:6379; done
        for n in 1 2 3; do ready $1.$n; done
    }
    grow() { for n in 4 5; do node 127.0.0.$n --join 127.0.0.1:6379; done; fill 127.0.0.1; }
"""
SCENES = {
    "tutorial": r"""
        redis-benchmark() { command redis-benchmark "$@" & echo $! >/tmp/benchmark; wait $!; }
        page tutorial
        """,
    "readme": r"page README .venv/bin/redraft local",
    "new_cluster": r"""
        $ redraft local
        $ redis-cli -p (6379 SET|6381 GET) greeting.*
        $ redraft group (list|split \d)
        $ redraft slots (move .*|list)
        page (bloom|json|scripting|search|diagnostics|controller)
        $ redis-cli .*(notify-keyspace-events|PSUBSCRIBE|leader-locality|SETUSER (monitor|haproxy)) .*
        $ redraft (version|digest|status( --at 127.*)?|.* --help)
        """,
    "changes": r"""
        node 127.0.0.1
        $ redis-cli (CHANGES ADD|HSET user:7) .*
        $ redraft watch .*
        """,
    "groups": r"""
        three 127.0.0; redis-cli CONFIG SET controller no; grow  # The controller would change the groups too.
        $ redraft group create .*
        $ redraft group drop 4
        $ redraft group split 1 --slots .*
        redraft slots move 0-99 --to 2
        $ redraft group split 2 --slots .*
        $ redraft group merge .*
        $ redraft group move .*
        """,
    "nodes": r"""
        three 127.0.0; grow
        $ redraft node (un)?drain 4
        $ redraft node remove 4

        retry 'redraft ping --check safe-to-stop'
        $ redraft ping --check safe-to-stop

        $ redraft node drain 3 --no-wait
        """,
    "backups": r"""
        launch 10.0.1.1; node 10.0.0.1 --archive-dir /mnt/archive; fill 10.0.0.1; ready 10.0.1.1
        $ redraft backup /backups/monday .*
        $ redraft backup /backups/tuesday .*
        $ redraft restore /backups/monday --at .*
        $ redraft backup (verify|rotate) (?!.*key.txt).*

        rm -r /backups/*; redis-cli -h 10.0.1.1 FLUSHALL
        page encryption age-keygen -o key.txt

        rm -r /backups/*; age-keygen -o key.txt
        page encryption export REDRAFT_RECIPIENT=$(age-keygen -y key.txt)
        """,
    "restore_from": r"""
        node 10.0.0.1; fill 10.0.0.1; redraft backup /backups/monday --at 10.0.0.1:6379
        $ redraft server --restore-from /backups/monday
        """,
    "way_back": r"""
        node 10.0.0.1; node 10.0.1.1; fill 10.0.0.1
        $ redraft upgrade finish .*
        $ redraft (backup|restore) way-back .*
        """,
    "security": r"""
        node 127.0.0.1 --dir /var/lib/redraft
        page security
        """,
    "founding": r"""
        $ install -d -m .*|openssl rand .*

        for n in 2 3; do launch 10.0.0.$n --cluster $founders; done
        $ redraft server --listen \S+ --cluster \S+ --dir .*/secret

        for n in 2 3; do launch 10.0.0.$n --cluster $founders --requirepass-file /etc/redraft/password; done
        $ redraft server --listen \S+ --cluster \S+ --dir .*/password
        export REDRAFT_PASSWORD=$(cat /etc/redraft/password)

        $ export REDRAFT_PASSWORD=.*/etc/redraft/.*
        retry 'redraft ping --at 10.0.0.1:6379'
        $ redraft (ping|status|digest|defrag|debug) --at 10.0.0.1:6379.*
        $ redraft debug report.zip .*
        """,
    "auto_join": r"""
        for n in 2 3; do launch 10.0.0.$n --cluster $founders --auto-join yes; done
        $ redraft server .* --auto-join .*
        ready 10.0.0.1
        """,
    "processes": r"""
        for n in 2 3; do launch 10.0.0.$n --cluster $founders --processes 2; done
        $ redraft server --processes 8 .*
        ready 10.0.0.1
        """,
    "joining": r"""
        three 10.0.0
        $ redraft server --listen 10.0.0.4:6379 --join .*
        ready 10.0.0.4
        """,
    "new_address": r"""
        three 10.0.0; stop /tmp/10.0.0.2; mv /tmp/10.0.0.2 /var/lib/redraft
        $ redraft server .* --previous-address .*
        ready 10.0.1.2
        """,
    "replacement": r"""
        three 10.0.0; stop /tmp/10.0.0.2

        mv /tmp/10.0.0.2 /var/lib/redraft
        $ redraft rebuild .*

        $ redraft node remove 2 .*
        $ redraft server --listen 10.0.0.2:6379 --join .*
        """,
    "recovery": r"""
        three 10.0.0; for n in 1 2 3; do stop /tmp/10.0.0.$n; done; mv /tmp/10.0.0.1 /var/lib/redraft
        redraft() { yes | command redraft "$@"; }
        $ redraft recover .*
        """,
    "import": r"""
        node 10.0.0.1; redis 10.0.2.1; redis 10.0.2.2 --appendonly yes --dir /reader; fill old; fill new

        redis-cli -h old ACL SETUSER app on nopass +get
        $ redis-cli -h old (ACL LIST|--rdb|CONFIG SET repl).*
        $ redraft import rehearsal.rdb .*

        redis-cli -h node1 FLUSHALL
        $ redraft import redis://\S+ --at \S+( --flush)?
        $ redraft import .* --cut-over
        $ redis-cli -h \w+ INFO keyspace
        $ redraft export .*
        $ redis-cli -h node1 --rdb .*
        redis-cli -h node1 FLUSHALL
        $ redraft import dump.rdb .*

        redis-cli -h node1 FLUSHALL
        $ redraft import appendonlydir .*

        $ redis-cli -h \w+ (ACL SETUSER replica|CONFIG SET masteruser|REPLICAOF) .*
        echo secret | tee cluster.password source.password
        $ export REDRAFT_\w+=.*(cluster|source).password.*
        """,
    "standby": r"""
        node 10.0.0.1; node 10.0.1.1; fill east
        $ redraft standby follow redis://east.*
        $ redraft standby (status|compare) .*
        $ redraft standby promote redis://east.*
        wait $!
        $ redraft standby follow redis://west.*
        $ redraft standby promote redis://west.*
        wait $!
        redraft standby follow redis://east:6379 --at west:6379 --work-dir /tmp/follower
        stop /tmp/10.0.0.1
        $ redraft standby promote --without-source .*
        """,
    "tls": r"""
        $ new="openssl .*
        files="--tls-cert-file 10.0.0.1.crt --tls-key-file 10.0.0.1.key --tls-ca-cert-file ca.crt"
        node 10.0.0.1 --tls-port 6380 $files
        $ .* --tls (?!.*/etc/redraft/).*

        stop /tmp/10.0.0.1; cp ca.crt /etc/redraft; export REDISCLI_AUTH=$(cat /etc/redraft/password)
        files="$files --requirepass-file /etc/redraft/password --dir /tmp/production"
        launch 10.0.0.1 --plain-ports no --tls-port 6379 --tls-cluster yes --tls-auth-clients no $files
        retry 'redis-cli --tls --cacert ca.crt -h 10.0.0.1 DBSIZE'
        $ .* --tls .*/etc/redraft/.*
        """,
    "verify": r"""
        three 10.0.0; redis 10.0.2.1; redis 10.0.2.2 --replicaof old 6379
        $ redraft verify .*
        """,
    "cache": r"$ REDRAFT_MAXMEMORY=.* redraft local",
    "web_page": r"$ redraft local --http-port .*",
    "any_port": r"$ redraft server --port 0 .*",
    "waiting": r"""
        launch 127.0.0.1 --requirepass-file /etc/redraft/password
        export REDRAFT_PASSWORD_FILE=/etc/redraft/password
        $ export REDISCLI_AUTH=.*/etc/redraft/.*
        $ redraft ping --wait .*
        """,
    "target_of_restore": r"$ redraft server --listen \S+ --dir restored",
    "all_cores": r"$ redraft server --processes auto",
    "locality": r"""
        touch redraft.toml
        $ redraft server --locality .*
        """,
    "redis_conf": r"""
        printf 'port 6379\nappendonly yes\nmaxmemory 100mb\n' > /etc/redis/redis.conf
        $ redraft server /etc/redis/redis.conf
        """,
}


def steps_of(scene: str, number: str) -> list[Example | str]:
    """Return a scene's steps with a release's examples, or nothing if its manual has none for it."""
    examples = [each for each in examples_of(number) if not each.skip_reason]
    steps: list[Example | str] = []
    for paragraph in SCENES[scene].split("\n\n"):
        lines = [line.strip() for line in paragraph.strip().splitlines()]
        found = [step for line in lines for step in _resolved(line, examples)]
        if found == lines or _has_example(found):
            steps += found
    return steps if _has_example(steps) else []


def _has_example(steps: list[Example | str]) -> bool:
    return any(isinstance(step, Example) for step in steps)


def _resolved(line: str, examples: list[Example]) -> list[Example | str]:
    kind, _, pattern = line.partition(" ")
    if kind == "page":
        name, _, first = pattern.partition(" ")
        on_page = [each for each in examples if re.fullmatch(name, Path(each.page).stem)]
        if first and [each.name for each in on_page[:1]] != [first]:
            return []
        return [step for each in on_page for step in (each, *_told_after(each))]
    if kind == "$":
        return list({each.name: each for each in examples if re.fullmatch(pattern, each.name)}.values())
    return [line]


def _told_after(example: Example) -> list[str]:
    place = f"{Path(example.page).stem}: {example.name}"
    return [command for pattern, command in TOLD_IN_THE_TEXT.items() if re.fullmatch(pattern, place)]


def play(steps: list[Example | str], code: Path, root: Path) -> Outcomes:
    """Run steps in a new sandbox.  The first that fails is the last."""
    outcomes: Outcomes = {}
    with Sandbox(root, code) as sandbox:
        prepared, output = sandbox.run(PRELUDE)
        assert prepared, output
        for position, step in enumerate(steps, start=1):
            example = step if isinstance(step, Example) else Example("", step)
            outcome = _run(example, sandbox)
            if example is not step:
                outcome = Outcome(refusal=outcome.refusal)  # Preparations poll, so their work varies.
            outcomes[f"{position}: {example.name[:150]}"] = outcome
            if outcome.refusal:
                break
    return outcomes


def _run(example: Example, sandbox: Sandbox) -> Outcome:
    sign = next((sign for pattern, sign in KEEPS_RUNNING.items() if re.search(pattern, example.name)), "")
    before_s = sandbox.cpu_s()
    succeeded, output = sandbox.start(example.command, sign) if sign else sandbox.run(example.command)
    cpu_s = sandbox.cpu_s() - before_s
    if not succeeded and not (example.shown and output == example.shown):
        return Outcome(cpu_s, refusal=output[-500:] or "it fails without a message")
    return Outcome(
        cpu_s, output=output if example.shown and not sign and SAME_OUTPUT.match(example.name) else ""
    )
