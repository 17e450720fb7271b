"""Well-known programs, unchanged, on one `redraft local`.

They are in the extra `programs`, so a plain `pytest` does not collect this file: name it.
Sidekiq is Debian's `ruby-sidekiq`.
"""

from __future__ import annotations

import asyncio
import operator
import os
import queue
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import aiocache
import arq
import cachelib
import celery
import django
import django.test
import django.urls
import dogpile.cache
import dramatiq
import flask
import flask_caching
import huey
import kombu
import limits
import pytest
import redis
import redis_lock
import redis_om
import rq
import walrus
from celery.contrib.testing.worker import start_worker
from django.conf import settings
from django.core.cache import caches
from django.http import HttpRequest, HttpResponse
from django_redis.cache import RedisCache
from dramatiq.brokers.redis import RedisBroker
from redis.backoff import ConstantBackoff
from redis.cache import CacheConfig
from redis.retry import Retry

from tests.support.cluster.ports import LOCALHOST, free_client_port
from tests.support.cluster.wait import wait_until

NODES = 3
PATIENCE_S = 60


@pytest.fixture(scope="module")
def port() -> int:
    """The first of the nodes' client ports, which their Sentinel ports follow."""
    return free_client_port(2 * NODES, LOCALHOST)


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("local")


@pytest.fixture(scope="module", autouse=True)
def url(port: int, directory: Path) -> Iterator[str]:
    """That of the first node."""
    config = directory / "settings.toml"
    config.write_text(f'sentinel_port = {port + NODES}\nunixsocket = "{directory}/socket"\n')
    flags = ["--port", str(port), "--dir", str(directory / "data"), "--config", str(config)]
    with subprocess.Popen([sys.executable, "-m", "redraft", "local", *flags]) as process:
        try:
            retry = Retry(ConstantBackoff(0.1), 10 * PATIENCE_S, (redis.RedisError,))
            for number in range(NODES):
                with redis.Redis(LOCALHOST, port + number) as client:
                    retry.call_with_retry(client.dbsize, lambda _error: None)
            yield f"redis://{LOCALHOST}:{port}/0"
        finally:
            process.terminate()


@pytest.fixture(scope="module")
def site(port: int) -> django.test.Client:
    """A visitor of a Django site that counts all visits in its cache, and each visitor's in the session."""

    def visit(request: HttpRequest) -> HttpResponse:
        caches["default"].add("visits", 0)
        request.session["visits"] = request.session.get("visits", 0) + 1
        return HttpResponse(f"all {caches['default'].incr('visits')}, yours {request.session['visits']}")

    backend = "django.core.cache.backends.redis.RedisCache"
    settings.configure(
        ALLOWED_HOSTS=["testserver"],
        CACHES={
            "default": {"BACKEND": backend, "LOCATION": f"redis://{LOCALHOST}:{port}/1"},
            "sessions": {"BACKEND": backend, "LOCATION": f"redis://{LOCALHOST}:{port}/2"},
        },
        MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
        ROOT_URLCONF=(django.urls.path("", visit),),
        SECRET_KEY="test",
        SESSION_CACHE_ALIAS="sessions",
        SESSION_ENGINE="django.contrib.sessions.backends.cache",
    )
    django.setup()
    return django.test.Client()


def test_redis_py_lock_excludes_extends_and_releases(url: str) -> None:
    """And a script runs in a pipeline, which is a transaction."""
    client = redis.from_url(url)
    with client.lock("lock", timeout=100) as lock:
        assert not client.lock("lock").acquire(blocking=False)
        lock.extend(100)
        assert client.ttl("lock") > 100
    script = client.register_script("return redis.call('exists', KEYS[1])")
    assert script(["lock"], client=client.pipeline()).execute() == [0]


def test_celery_returns_the_result_of_a_task(url: str) -> None:
    """As broker and as backend."""
    app = celery.Celery(broker=url, backend=url)

    @app.task
    def add(a: int, b: int) -> int:
        return a + b

    with start_worker(app, perform_ping_check=False, shutdown_timeout=PATIENCE_S):
        assert add.delay(2, 3).get(timeout=PATIENCE_S) == 5


@pytest.mark.usefixtures("site")
def test_django_redis_increments(url: str) -> None:
    """Under a lock."""
    cache = RedisCache(url, {})
    cache.set("visits", 1)
    with cache.lock("visiting"):
        assert cache.incr("visits", 2) == 3
    assert cache.get("visits") == 3


def test_dramatiq_delivers_and_acknowledges_a_message(url: str) -> None:
    """Its script computes all its keys."""
    broker, received = RedisBroker(url=url, middleware=[]), queue.Queue()
    actor = dramatiq.actor(received.put, actor_name="receive", broker=broker)
    actor.send("hello")
    worker = dramatiq.Worker(broker, worker_threads=1, worker_timeout=100)
    worker.start()
    try:
        assert received.get(timeout=PATIENCE_S) == "hello"
        broker.join(actor.queue_name, timeout=1000 * PATIENCE_S)
    finally:
        worker.stop()


@pytest.mark.parametrize("strategy", ["fixed-window", "moving-window", "sliding-window-counter"])
def test_limits_refuses_the_third_hit(url: str, strategy: str) -> None:
    """Until a script deletes all its keys."""
    storage = limits.storage.storage_from_string(url)
    limiter, limit = limits.strategies.STRATEGIES[strategy](storage), limits.parse("2/hour")
    assert [limiter.hit(limit, strategy) for _ in range(3)] == [True, True, False]
    storage.reset()
    assert limiter.hit(limit, strategy)


def test_dogpile_cache_creates_a_value_once(url: str) -> None:
    """Under its distributed lock."""
    arguments = {"url": url, "distributed_lock": True, "thread_local_lock": False}
    region = dogpile.cache.make_region().configure("dogpile.cache.redis", arguments=arguments)
    assert region.get_or_create("value", lambda: 1) == region.get_or_create("value", lambda: 2) == 1


def test_python_redis_lock_excludes_and_is_reset(url: str) -> None:
    """The reset lists keys in a script."""
    client = redis.from_url(url)
    with redis_lock.Lock(client, "name", expire=100):
        assert not redis_lock.Lock(client, "name").acquire(blocking=False)
    assert redis_lock.Lock(client, "name").acquire(blocking=False)
    redis_lock.reset_all(client)
    assert not redis_lock.Lock(client, "name").locked()


def test_walrus_has_arrays_and_locks(url: str) -> None:
    """Both are scripts."""
    database = walrus.Database.from_url(url)
    array = database.Array("array")
    with database.lock("walrus"):
        assert not database.lock("walrus").acquire(block=False)
        array.extend(["a", "b", "c"])
        del array[0]
    assert list(array) == [b"b", b"c"]


def test_rq_returns_the_result_of_a_job(url: str) -> None:
    """From its own worker, which forks."""
    job = rq.Queue(connection=redis.from_url(url)).enqueue("operator.add", 2, 3)
    command = [sys.executable, "-m", "rq.cli", "worker", "--burst", "--url", url]
    subprocess.run(command, check=True, timeout=PATIENCE_S)
    assert job.return_value() == 5


def test_kombu_delivers_a_requeued_message_again(url: str) -> None:
    """Until it is acknowledged."""
    with kombu.Connection(url) as connection, connection.SimpleQueue("kombu") as messages:
        messages.put("hello")
        messages.get(timeout=PATIENCE_S).requeue()
        message = messages.get(timeout=PATIENCE_S)
        message.ack()
        assert (message.payload, messages.clear()) == ("hello", 0)


def test_huey_returns_the_result_of_a_scheduled_task(url: str) -> None:
    """The schedule is read by a script."""
    tasks = huey.RedisHuey(url=url)
    result = tasks.task()(operator.add)(2, 3)
    tasks.add_schedule(tasks.dequeue())
    (task,) = tasks.read_schedule()
    tasks.execute(task)
    assert result.get() == 5


def test_arq_returns_the_result_of_a_job(url: str) -> None:
    """Its worker claims the job under WATCH."""

    async def add(_context: object, a: int, b: int) -> int:
        return a + b

    async def round_trip() -> int:
        async with arq.ArqRedis.from_url(url) as pool:
            job = await pool.enqueue_job("add", 2, 3)
            functions = [arq.func(add, name="add")]
            await arq.Worker(functions, redis_pool=pool, burst=True, handle_signals=False).main()
            return await job.result(timeout=PATIENCE_S)

    assert asyncio.run(round_trip()) == 5


def test_sidekiq_performs_a_job(url: str) -> None:
    """Client and worker are Ruby's."""
    job, environment = Path(__file__).with_name("sidekiq_job.rb"), {**os.environ, "REDIS_URL": url}
    subprocess.run(["ruby", job], env=environment, check=True, timeout=PATIENCE_S)
    with subprocess.Popen(["sidekiq", "--require", job], env=environment) as worker:
        try:
            assert redis.from_url(url).blpop("sidekiq-sums", PATIENCE_S) == (b"sidekiq-sums", b"5")
        finally:
            worker.terminate()
    assert worker.returncode == 0


def test_flask_caching_renders_a_view_once(url: str) -> None:
    """Until the cache is cleared."""
    app, pages = flask.Flask(__name__), iter("ab")
    cache = flask_caching.Cache(app, config={"CACHE_TYPE": "RedisCache", "CACHE_REDIS_URL": url})
    app.get("/")(cache.cached()(lambda: next(pages)))
    visitor = app.test_client()
    assert visitor.get("/").text == visitor.get("/").text == "a"
    cache.clear()
    assert visitor.get("/").text == "b"


def test_cachelib_sets_gets_and_clears_many(port: int) -> None:
    """And adds only what is missing."""
    cache = cachelib.RedisCache(LOCALHOST, port, key_prefix="cachelib:")
    cache.set_many({"a": [1], "b": [2]})
    assert not cache.add("a", [3])
    assert cache.get_many("a", "b") == [[1], [2]]
    cache.clear()
    assert cache.get_many("a", "b") == [None, None]


def test_aiocache_sets_and_gets_many(port: int) -> None:
    """With a time to live, which takes a transaction."""

    async def round_trip() -> list[int]:
        async with aiocache.RedisCache(
            endpoint=LOCALHOST, port=port, namespace="aiocache", timeout=PATIENCE_S
        ) as cache:
            await cache.multi_set([("a", 1), ("b", 2)], ttl=100)
            await cache.increment("b")
            return await cache.multi_get(["a", "b"])

    assert asyncio.run(round_trip()) == [1, 3]


def test_redis_om_saves_lists_and_deletes_a_model(url: str) -> None:
    """A hash needs no module unless it is searched."""

    class Book(redis_om.HashModel, index=True):
        pages: int

        class Meta:
            database = redis_om.get_redis_connection(url=url)

    book = Book(pages=100).save()
    assert [Book.get(key).pages for key in Book.all_pks()] == [100]
    Book.delete(book.pk)
    assert not list(Book.all_pks())


def test_django_keeps_its_sessions_when_its_cache_is_cleared(site: django.test.Client) -> None:
    """And the reverse: each is a FLUSHDB."""
    assert site.get("/").content == b"all 1, yours 1"
    caches["default"].clear()
    assert site.get("/").content == b"all 1, yours 2"
    caches["sessions"].clear()
    assert site.get("/").content == b"all 2, yours 1"


def test_redis_py_cache_is_invalidated(port: int) -> None:
    """By a write at another node."""
    reader = redis.Redis(LOCALHOST, port, protocol=3, cache_config=CacheConfig())
    writer = redis.Redis(LOCALHOST, port + 1)
    writer.set("cached", "old")
    assert reader.get("cached") == b"old"
    assert reader.get_cache().size == 1
    writer.set("cached", "new")
    wait_until(lambda: reader.get("cached") == b"new", timeout_s=PATIENCE_S, what="the new value is read")


def test_redis_py_sentinel_finds_a_master_and_replicas(port: int) -> None:
    """A replica reads what the master wrote."""
    addresses = [(LOCALHOST, port + NODES + number) for number in range(NODES)]
    sentinel = redis.Sentinel(addresses)
    wait_until(lambda: sentinel.discover_slaves("mymaster"), timeout_s=PATIENCE_S, what="a replica is named")
    sentinel.master_for("mymaster").set("discovered", "yes")
    assert sentinel.slave_for("mymaster").get("discovered") == b"yes"


def test_redis_py_writes_through_a_unix_socket(url: str, directory: Path) -> None:
    """And reads through TCP."""
    redis.from_url(f"unix://{directory}/socket").set("unix", "yes")
    assert redis.from_url(url).get("unix") == b"yes"
