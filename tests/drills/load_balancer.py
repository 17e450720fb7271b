"""Three nodes serve clients through HAProxy, with the configurations of docs/operating/load-balancer.md.

    python -m tests.drills.load_balancer [--members 200000] [--impatient 120] [--backoff 1] [--outdated-s 10]

Only the addresses and paths of the page are replaced.  One proxy has the page's main configuration, and
another splices and checks the client port.  Clients of each kind use both.  The drill then kills a node,
changes the password while some clients keep the old one, and overloads the nodes with clients that retry.
"""

from __future__ import annotations

import argparse
import csv
import re
import shlex
import socket
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

from redis.cluster import RedisCluster

from tests.support.cluster.harness import READY_S, ROOT, Cluster, connect, redraft_command, server_environment
from tests.support.cluster.ports import HOST, free_ports
from tests.support.cluster.processes import Process
from tests.support.cluster.wait import wait_until

PAGE = (ROOT / "docs/operating/load-balancer.md").read_text()
MAIN, SPLICING, CLIENT_PORT_CHECK = re.findall(r"```haproxy\n(.*?)```", PAGE, re.DOTALL)
CHECK_USER = shlex.split(re.findall(r"\$ redis-cli (ACL .*)", PAGE)[0])
SORT, SORTED = b"SORT_RO names ALPHA LIMIT 0 1\r\n", b"*1\r\n$2\r\nn0\r\n"
OK = b"+OK\r\n"
LOGIN_S_MAX = 1.0
OUTDATED_CLIENTS = 10
HALF_CLOSING_CLIENTS = 12


def with_client_port_check(check: str) -> str:
    return re.sub(r" *option httpchk.*\n", lambda _: check, MAIN).replace(" port 9121", "")


class Proxy:
    """A running HAProxy."""

    def __init__(
        self, stack: ExitStack, name: str, text: str, cluster: Cluster, http_ports: list[int]
    ) -> None:
        self.name, self.port = name, free_ports(1)[0]
        self._admin, path = cluster.directory / f"{name}.sock", cluster.directory / f"{name}.cfg"
        text = text.replace("/run/haproxy/admin.sock", str(self._admin))
        text = text.replace("10.0.0.10:6379", f"{HOST}:{self.port}")
        for node, http_port in zip(cluster.nodes, http_ports, strict=True):
            theirs, ours = f"10.0.{node.number + 1}.10:6379", f"{HOST}:{node.port}"
            text = text.replace(f"{theirs} port 9121", f"{ours} port {http_port}").replace(theirs, ours)
        assert not re.search(r"\b10\.0\.", text), "the page has an address that the drill doesn't know"
        path.write_text(text)
        # `-n` lowers `maxconn` to what any limit on open files allows.
        command = ["haproxy", "-db", "-n", "400", "-f", str(path)]
        self.process = Process(name, command, path.with_suffix(".log"), server_environment())
        self.process.start()
        stack.callback(self.process.discard)

    def servers(self) -> list[dict[str, str]]:
        """Return HAProxy's statistics for each node."""
        self.process.check()
        with socket.socket(socket.AF_UNIX) as admin:
            admin.connect(str(self._admin))
            admin.sendall(b"show stat\n")
            with admin.makefile() as lines:
                return [row for row in csv.DictReader(lines) if row["svname"].startswith("node")]

    def await_states(self, *states: str) -> None:
        """Wait until the checks have found each node UP or DOWN."""

        def has_states() -> bool:
            rows = self.servers()
            is_checked = all(row["status"] == "DOWN" or row["check_status"].endswith("L7OK") for row in rows)
            return is_checked and tuple(row["status"] for row in rows) == states

        wait_until(has_states, timeout_s=READY_S, what=f"{self.name} shows {states}", expected=(OSError,))

    @property
    def is_idle(self) -> bool:
        return not any(int(row["scur"]) for row in self.servers())

    def downs(self) -> int:
        return sum(int(row["chkdown"]) for row in self.servers())

    def ask(self, data: bytes, timeout_s: float = READY_S, *, replies: bytes = b"") -> bytes:
        """Send commands and read as much as `replies` has, or else close the sending side and read all."""
        with socket.create_connection((HOST, self.port), timeout_s) as sock, sock.makefile("rb") as stream:
            sock.sendall(data)
            if not replies:
                sock.shutdown(socket.SHUT_WR)
            return stream.read(len(replies) or -1)


def use_each_kind_of_client(proxy: Proxy, password: str | None) -> None:
    with ExitStack() as stack:
        one, other = (stack.enter_context(connect(proxy.port, password=password)) for _ in range(2))
        one.delete("a", "b", "c", "queue")
        value = bytes(range(256)) * 4000
        assert one.set("large", value)
        assert other.get("large") == value

        pipeline = one.pipeline(transaction=False)
        for key in "abc" * 100:
            pipeline.incr(key)
        assert pipeline.execute()[-3:] == [100] * 3
        assert one.transaction(lambda each: (each.multi(), each.incr("a"), each.decr("b")), "a") == [101, 99]
        assert (
            other.eval("return redis.call('GET', KEYS[1]) + redis.call('GET', KEYS[2])", 2, "a", "b") == 200
        )

        popped = stack.enter_context(ThreadPoolExecutor(1)).submit(one.blpop, ["queue"], 15)
        wait_until(
            lambda: any("b" in each["flags"] for each in other.client_list()),
            timeout_s=READY_S,
            what="BLPOP blocks",
        )
        other.rpush("queue", "job")
        assert popped.result() == (b"queue", b"job")

        # The connections of one client may well be at different nodes.
        listener = stack.enter_context(connect(proxy.port, password=password, protocol=2))
        number = listener.client_id()
        subscriber = stack.enter_context(listener.pubsub())
        subscriber.subscribe("news", "__redis__:invalidate")
        assert [subscriber.get_message(timeout=READY_S)["type"] for _ in range(2)] == ["subscribe"] * 2
        other.publish("news", "hello")
        assert subscriber.get_message(timeout=READY_S)["data"] == b"hello"
        one.client_tracking_on(clientid=number)
        one.get("c")
        other.incr("c")
        assert subscriber.get_message(timeout=READY_S)["data"] == [b"c"]

        login = b"AUTH %b\r\n" % password.encode() if password else b""
        assert proxy.ask(login + b"INCR c\r\n") == OK * bool(login) + b":102\r\n"
        with RedisCluster(HOST, proxy.port, password=password) as cluster_client:
            assert cluster_client.mget_nonatomic("a", "b", "c") == [b"101", b"99", b"102"]


def kill_a_node(cluster: Cluster, proxies: Sequence[Proxy]) -> None:
    """New connections work at once, before the checks have noticed."""
    cluster.kill(cluster.nodes[0])
    for proxy in proxies:
        assert [proxy.ask(b"PING\r\n") for _ in range(6)] == [b"+PONG\r\n"] * 6
    cluster.wait_ready(cluster.nodes[1:])
    for proxy in proxies:
        proxy.await_states("DOWN", "UP", "UP")
        assert proxy.ask(b"SET k v\r\nGET k\r\n") == OK + b"$1\r\nv\r\n"
    cluster.restart(cluster.nodes[0])
    cluster.wait_until_leaders_stay()
    for proxy in proxies:
        proxy.await_states("UP", "UP", "UP")


def change_the_password(proxies: Sequence[Proxy], outdated_s: float) -> None:
    assert (
        proxies[0].ask(b"CONFIG SET requirepass old\r\nAUTH old\r\nCONFIG SET requirepass new\r\n") == OK * 3
    )
    stop = threading.Event()

    def retry(proxy: Proxy) -> None:
        while not stop.is_set():
            reply = proxy.ask(b"AUTH old\r\n")
            assert reply.startswith(b"-WRONGPASS"), (proxy.name, reply)

    with ThreadPoolExecutor(OUTDATED_CLIENTS * len(proxies)) as pool, ExitStack() as stack:
        stack.callback(stop.set)
        outdated = [pool.submit(retry, proxy) for proxy in proxies for _ in range(OUTDATED_CLIENTS)]
        longest_s, end = 0.0, time.monotonic() + outdated_s
        while time.monotonic() < end:
            for proxy in proxies:
                began = time.monotonic()
                reply = proxy.ask(b"AUTH new\r\n")
                assert reply == OK, (proxy.name, reply)
                longest_s = max(longest_s, time.monotonic() - began)
        for proxy in proxies:
            use_each_kind_of_client(proxy, "new")
    for each in outdated:
        each.result()
    print(f"  the longest right login took {longest_s:.2f} s")
    assert longest_s < LOGIN_S_MAX


def overload(proxy: Proxy, impatient: int, backoff: float) -> None:
    """Clients that allow for five sorts, and retry until they succeed, must all succeed."""
    request, replies = b"AUTH new\r\n" + SORT, OK + SORTED
    began = time.monotonic()
    assert proxy.ask(request) == replies
    patience_s, end = max(5 * (time.monotonic() - began), 0.12), began + 3 * READY_S

    def retry(_number: int) -> int:
        timeouts = 0
        while time.monotonic() < end:
            with suppress(TimeoutError):
                assert proxy.ask(request, patience_s * backoff**timeouts, replies=replies) == replies
                return timeouts
            timeouts += 1
        raise AssertionError("the overload does not end")

    with ThreadPoolExecutor(max(impatient, HALF_CLOSING_CLIENTS)) as pool:
        assert set(pool.map(proxy.ask, [request] * HALF_CLOSING_CLIENTS)) == {replies}
        timeouts = sum(pool.map(retry, range(impatient)))
    print(f"  {proxy.name}: {impatient} clients timed out {timeouts} times after {patience_s:.2f} s")
    assert timeouts, "nothing was overloaded"
    wait_until(
        lambda: proxy.is_idle, timeout_s=READY_S, what="the nodes finish the reads of clients that left"
    )


@contextmanager
def step(name: str) -> Iterator[None]:
    began = time.monotonic()
    print(name, flush=True)
    yield
    print(f"  passed in {time.monotonic() - began:.1f} s", flush=True)


def run(cluster: Cluster, start: Callable[[str, str], Proxy], options: argparse.Namespace) -> None:
    with cluster.client(0) as admin:
        admin.execute_command(*CHECK_USER)
        for first in range(0, options.members, 5000):
            admin.sadd("names", *(f"n{number}" for number in range(first, first + 5000)))
    proxies = start("main", MAIN), start("splicing", with_client_port_check(CLIENT_PORT_CHECK) + SPLICING)
    anonymous = start(
        "anonymous", with_client_port_check(re.sub(r".*(AUTH|\+OK).*\n", "", CLIENT_PORT_CHECK))
    )
    with step("clients of each kind"):
        for proxy in (*proxies, anonymous):
            proxy.await_states("UP", "UP", "UP")
            use_each_kind_of_client(proxy, None)
    with step("a killed node"):
        kill_a_node(cluster, proxies)
    downs = [proxy.downs() for proxy in proxies]
    with step("a changed password"):
        change_the_password(proxies, options.outdated_s)
    with step("an overload"):
        for proxy in proxies:
            overload(proxy, options.impatient, options.backoff)
    assert [proxy.downs() for proxy in proxies] == downs, "a check took a node out"
    anonymous.await_states("DOWN", "DOWN", "DOWN")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--members", type=int, default=200_000, help="the size of the set that clients sort")
    parser.add_argument("--impatient", type=int, default=120, help="the clients of the overload")
    parser.add_argument("--backoff", type=float, default=1, help="the factor by which their timeouts grow")
    parser.add_argument("--outdated-s", type=float, default=10, help="how long the old password is retried")
    options, http_ports = parser.parse_args(), free_ports(3)

    def command(number: int, ports: Sequence[int], directory: Path) -> list[str]:
        return redraft_command("--groups", "3", "--http-port", str(http_ports[number]))(
            number, ports, directory
        )

    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="redraft-haproxy-")))
        cluster = stack.enter_context(Cluster(directory, command=command))
        run(cluster, partial(Proxy, stack, cluster=cluster, http_ports=http_ports), options)


if __name__ == "__main__":
    main()
