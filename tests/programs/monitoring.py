"""One `redraft local` with a password, as Chromium, a terminal and Prometheus see it.

A plain `pytest` does not collect this file: name it.  It needs the extra `browser`, and Debian's `chromium`
and `prometheus-redis-exporter`.  The last test kills the nodes.

Add `-s` to see how the metrics compare with those of redis_exporter.
"""

import base64
import http.client
import json
import os
import pty
import re
import shutil
import signal
import subprocess
import sys
import termios
from contextlib import closing, contextmanager

import pytest
import redis
from playwright.sync_api import expect, sync_playwright

from redraft.accel.scan import key_slot
from tests.support import redis_server
from tests.support.cluster.harness import server_environment
from tests.support.cluster.ports import LOCALHOST, free_client_port
from tests.support.cluster.wait import wait_until
from tests.support.polling import is_readable
from tests.support.server.watched_cluster import samples_of

PASSWORD = "open sesame"
PATIENCE_S = 60
PORT = free_client_port(9, LOCALHOST)
HTTP_PORT, REDIS_PORT, EXPORTER_PORT = PORT + 3, PORT + 6, PORT + 7
REDRAFT = (sys.executable, "-m", "redraft")
ENVIRONMENT = server_environment(
    {"REDRAFT_PASSWORD": PASSWORD, "TERM": "xterm", "LINES": "24", "COLUMNS": "80"}
)
OFFLINE = (
    "--disable-gpu --disable-quic --no-first-run --disable-background-networking --disable-component-update"
)

ON_DASHBOARDS = """
    blocked_clients commands_duration_seconds_total commands_processed_total commands_total connected_clients
    connected_slaves db_keys db_keys_expiring evicted_keys_total expired_keys_total keyspace_hits_total
    keyspace_misses_total memory_max_bytes memory_used_bytes memory_used_rss_bytes net_input_bytes_total
    net_output_bytes_total up uptime_in_seconds
"""
"""What the three dashboards that come with redis_exporter read of a master."""


def program(name):
    found = shutil.which(name)
    assert found, f"{name} is not on the PATH: install Debian's package of that name"
    return found


@contextmanager
def running(*words, **options):
    with subprocess.Popen(list(map(str, words)), **options) as process:
        try:
            yield process
        finally:
            process.terminate()


def eventually(condition):
    return wait_until(
        condition,
        timeout_s=PATIENCE_S,
        what="it holds",
        poll_s=0.1,
        expected=(OSError, redis.ConnectionError),
    )


def connect(port=PORT):
    return redis.Redis(LOCALHOST, port, password=PASSWORD, protocol=2, single_connection_client=True)


def scrape(port):
    login = base64.b64encode(f"default:{PASSWORD}".encode()).decode()
    with closing(http.client.HTTPConnection(LOCALHOST, port, timeout=PATIENCE_S)) as connection:
        connection.request("GET", "/metrics", headers={"Authorization": f"Basic {login}"})
        text = connection.getresponse().read().decode()
    return samples_of(re.sub(r"(?m)^#.*\n", "", text))  # with TYPE, the parser would rename some counters


def name_of(series):
    return series if isinstance(series, str) else series[0]


@contextmanager
def exporter_of(port):
    flags = (f"-redis.addr={LOCALHOST}:{port}", f"-web.listen-address={LOCALHOST}:{EXPORTER_PORT}")
    with running(program("prometheus-redis-exporter"), *flags, env={"REDIS_PASSWORD": PASSWORD}):
        eventually(lambda: scrape(EXPORTER_PORT)["redis_up"])
        yield


@pytest.fixture(scope="module", autouse=True)
def url(tmp_path_factory):
    """The one that `redraft local` prints."""
    flags = ("--port", PORT, "--http-port", HTTP_PORT, "--dir", tmp_path_factory.mktemp("local"))
    environment = server_environment(
        {
            "REDRAFT_REQUIREPASS": PASSWORD,
            "REDRAFT_LOCALITY": "zone=a",
            "REDRAFT_ARCHIVE_DIR": str(tmp_path_factory.mktemp("archive")),
        }
    )
    with running(*REDRAFT, "local", *flags, env=environment, stdout=subprocess.PIPE, text=True) as process:
        yield next(line.split()[2] for line in process.stdout if line.startswith("Web page:"))


@pytest.fixture(scope="module")
def browser():
    expect.set_options(timeout=PATIENCE_S * 1000)
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=program("chromium"), args=OFFLINE.split())


@pytest.fixture
def page(browser, url):
    with closing(browser.new_page(http_credentials={"username": "default", "password": PASSWORD})) as page:
        errors = []
        page.on("pageerror", lambda error: errors.append(error))
        page.goto(url)
        yield page
    assert errors == []


def put_load(port, metrics_port):
    """Return the metrics before and after the same commands, and those after an eviction."""
    with connect(port) as client, connect(port) as blocked:
        client.config_set("maxmemory", 500_000_000)
        batch = client.pipeline(transaction=False)
        batch.ping().execute()  # it connects, with commands that Redis 7.0 counts as errors
        before = scrape(metrics_port)
        for number in range(2000):
            batch.set(f"key:{number}", "x" * 2000, ex=None if number % 4 else 1000)
        for number in range(100):
            batch.set(f"brief:{number}", 1, px=1).incrby(f"key:{number}", 1).hset(f"hash:{number}", "a", 1)
        batch.execute(raise_on_error=False)
        for number in range(3000):
            batch.get(f"key:{number}")
        batch.execute()
        blocked.connection.send_command("BLPOP", "queue", 0)
        eventually(
            lambda: (
                (info := client.info("clients", "stats"))["blocked_clients"] and info["expired_keys"] == 100
            )
        )
        after = scrape(metrics_port)
        client.config_set("maxmemory-policy", "volatile-random")
        client.config_set("maxmemory", 2_000_000)
        eventually(lambda: scrape(metrics_port)["redis_db_keys_expiring", "db0"] == 0)
        evicted = scrape(metrics_port)
        client.config_set("maxmemory", 0)
    return before, after, evicted


def test_metrics_agree_with_those_of_a_redis_server_under_the_same_load(tmp_path):
    """With -s it prints both.  Redis also counts the exporter's connection and commands."""
    flags = (
        "--bind",
        LOCALHOST,
        "--port",
        REDIS_PORT,
        "--requirepass",
        PASSWORD,
        "--save",
        "",
        "--dir",
        tmp_path,
    )
    with running(redis_server.program(), *flags), exporter_of(REDIS_PORT):
        theirs = put_load(REDIS_PORT, EXPORTER_PORT)
    ours = put_load(PORT, HTTP_PORT)
    for _, after, _ in (theirs, ours):
        assert {f"redis_{name}" for name in ON_DASHBOARDS.split()} <= set(map(name_of, after))
    tolerances = {
        **{("redis_commands_total", name): 0 for name in ("get", "set", "hset", "incrby")},
        ("redis_commands_failed_calls_total", "incrby"): 0,
        ("redis_errors_total", "ERR"): 0,
        ("redis_db_keys", "db0"): 0,
        ("redis_db_keys_expiring", "db0"): 0,
        "redis_expired_keys_total": 0,
        "redis_keyspace_hits_total": 0,
        "redis_keyspace_misses_total": 0,
        "redis_blocked_clients": 0,
        "redis_commands_processed_total": 0.02,
        "redis_net_input_bytes_total": 0.01,
        "redis_net_output_bytes_total": 0.1,  # with the INFO that waits for expiry
        "redis_memory_used_bytes": 0.25,
    }
    for series, tolerance in tolerances.items():
        real, own = (after[series] - before.get(series, 0) for before, after, _ in (theirs, ours))
        print(series, real, own)
        assert real > 0
        assert own == pytest.approx(real, rel=tolerance), series
    for _, after, evicted in (theirs, ours):
        assert (after["redis_memory_max_bytes"], evicted["redis_evicted_keys_total"]) == (500_000_000, 500)
        assert after["redis_connected_clients"] in (3, 4)  # with the exporter, or `redraft local`
    assert (
        ours[1]["redraft_log_fsync_duration_seconds_sum"] > ours[0]["redraft_log_fsync_duration_seconds_sum"]
    )


def test_metrics_have_the_names_and_units_that_the_exporter_gives_a_node():
    """Each counter of the exporter lies between two scrapes of the node itself."""
    with exporter_of(PORT):
        before, theirs, after = scrape(HTTP_PORT), scrape(EXPORTER_PORT), scrape(HTTP_PORT)
    lacking = {name_of(each) for each, value in theirs.items() if value > 0} - set(map(name_of, after))
    ignored = r"redis_(exporter_|config_io_threads|cluster_(size|known_nodes|\w+_epoch))"
    assert {name for name in lacking if name.startswith("redis_") and not re.match(ignored, name)} == set()
    for series in theirs.keys() & before.keys():
        if name_of(series).endswith(("_total", "uptime_in_seconds")):
            assert before[series] <= theirs[series] <= after[series], series
    for name in ("redis_memory_used_rss_bytes", "redis_memory_used_bytes", "redis_connected_slaves"):
        assert after[name] == pytest.approx(theirs[name], rel=0.1)


def test_page_needs_the_password(browser, url):
    with closing(browser.new_context()) as context:
        assert [context.request.get(url + path).status for path in ("", "screen.json", "readyz")] == [
            401,
            401,
            200,
        ]


def test_page_follows_the_load_and_fits_a_phone(page):
    expect(page.get_by_role("status")).to_have_text("healthy")
    expect(page.get_by_label("Nodes").get_by_text("zone=a")).to_have_count(3)
    expect(page.get_by_label("Nodes")).to_contain_text("archive lag")
    assert scrape(HTTP_PORT)["redraft_archive_last_status"] == 1
    with connect(PORT + 1) as client:
        hot = page.get_by_label("Hot slots")
        eventually(lambda: client.mget(["hot"] * 100) and str(key_slot(b"hot")) in hot.inner_text())
    expect(page.get_by_label("Commands")).to_contain_text("MGET")
    for width in (320, 390, 768, 1280):
        page.set_viewport_size({"width": width, "height": 800})
        cut = "all => all.filter(each => each.scrollWidth > each.clientWidth).map(each => each.innerText)"
        assert page.locator("html, .card").evaluate_all(cut) == [], width
    page.emulate_media(color_scheme="dark")
    expect(page.locator("body")).to_have_css("background-color", "rgb(14, 17, 22)")
    for button, state in (("Pause", "paused"), ("Resume", "healthy")):
        page.get_by_role("button", name=button).click()
        expect(page.get_by_role("status")).to_have_text(state)


def test_page_shows_text_as_text(page, url):
    screen = page.request.get(url + "screen.json").text().replace("zone=a", "<i>a</i>")
    page.route("**/screen.json", lambda route: route.fulfill(body=screen))
    expect(page.get_by_label("Nodes")).to_contain_text("<i>a</i>")


def test_page_shows_commands_as_code(page, url):
    screen = page.request.get(url + "screen.json").json() | {"notes": ["Run `redraft <status>` now."]}
    page.route("**/screen.json", lambda route: route.fulfill(json=screen))
    expect(page.locator(".banner.dim")).to_have_text("Run redraft <status> now.")
    expect(page.locator(".banner.dim code")).to_have_text("redraft <status>")


def test_top_prints_once_into_a_pipe():
    top = (*REDRAFT, "top", "--at", f"{LOCALHOST}:{PORT}")
    assert "nodes up 3/3" in subprocess.check_output(top, env=ENVIRONMENT, encoding="utf-8")
    assert len(json.loads(subprocess.check_output([*top, "--json"], env=ENVIRONMENT))["nodes"]) == 3
    refused = subprocess.run(top, env=server_environment(), capture_output=True, check=False)
    assert (refused.returncode, b"--askpass" in refused.stderr) == (1, True)


def test_page_and_top_show_nodes_die(page):
    """`redraft top` loses its own node first, and both go on without a quorum."""
    pids = [int(scrape(HTTP_PORT + number)["redis_process_id"]) for number in range(3)]
    screen, terminal = pty.openpty()
    modes = termios.tcgetattr(terminal)

    def top_shows(words):
        shown = b""
        while words not in shown:
            assert is_readable(screen, PATIENCE_S), shown
            shown = shown[-100:] + os.read(screen, 65536)

    with running(
        *REDRAFT, "top", "--at", f"{LOCALHOST}:{PORT + 2}", env=ENVIRONMENT, stdin=terminal, stdout=terminal
    ) as top:
        top_shows(b"seen from node 3")
        for state in ("degraded", "unavailable", "no contact"):
            os.kill(pids.pop(), signal.SIGKILL)
            top_shows(state.encode())
            expect(page.get_by_role("status")).to_have_text(state)
        expect(page.get_by_role("alert")).to_contain_text("The figures are from")
        os.write(screen, b"\x1b[6~")
        top_shows(b"Controller")
        os.write(screen, b"q")
        top_shows(b"\x1b[?1049l")  # the normal screen
        assert top.wait(PATIENCE_S) == 0
    assert termios.tcgetattr(terminal) == modes
    os.close(screen)
    os.close(terminal)
