"""CONFIG knows Redis's names, stores some settings for the cluster, and rewrites the file."""

from __future__ import annotations

import pytest

from redraft.accel.words import split_request
from redraft.base.configuration.config_loader import load_config
from redraft.base.configuration.redis_settings import FIXED, IGNORED, IMMUTABLE, RESTRICTED
from redraft.base.configuration.settings import SETTING_BY_NAME
from tests.support.server.harness import Site


def test_every_name_of_redis_is_known_and_takes_its_own_value(served, redis_7_0):
    client = served.client(proto=3)
    redis_7_0.reset(2)
    names = split_request(redis_7_0.ask([b"CONFIG", b"GET", b"*"]))[::2]
    shown = client.call("CONFIG", "GET", "*")
    assert {name.decode() for name in names} <= shown.keys()
    for name, value in shown.items():
        assert client.call("CONFIG", "SET", name, value) == "OK", name
    assert client.call("CONFIG", "GET", "*") == shown


def test_every_name_of_redis_8_and_valkey_9_is_known(site, newer_server):
    newer_server.reset(2)
    words = [b"CONFIG", b"GET", b"*"]
    names = newer_server.ask_reduced(words, lambda reply: b" ".join(sorted(split_request(reply)[::2])))
    assert set(names.split()) <= set(split_request(site.client().ask(*words))[::2])


def test_no_setting_is_also_among_the_names_without_effect():
    """CONFIG SET would ignore it."""
    ours = {name.replace("_", "-") for name in SETTING_BY_NAME}
    names = [*ours, *IGNORED, *FIXED, *IMMUTABLE, *RESTRICTED]
    assert len(names) == len(set(names))


def test_a_value_that_would_change_a_result_is_refused(site):
    client = site.client()
    for name in RESTRICTED:
        assert client.ask("CONFIG", "SET", name, "0.5").startswith(b"-ERR"), name
    assert b"always needs a majority" in client.ask("CONFIG", "SET", "min-slaves-to-write", "1")
    assert client.ask("CONFIG", "SET", "locale-collate", "C", "replica-priority", "10") == b"+OK\r\n"


def test_no_setting_turns_durability_off(site):
    client = site.client()
    assert client.ask("CONFIG", "SET", "appendfsync", "no", "list-compress-depth", "2") == b"+OK\r\n"
    assert split_request(client.ask("CONFIG", "GET", "appendfsync", "list-c*"))[1::2] == [b"always", b"2"]


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "command"), [("hash", "HSET a f"), ("set", "SADD a"), ("zset", "ZADD a 1")])
@pytest.mark.parametrize("limit", [3, 100, 300])
def test_limits_of_encodings_hold_at_all_nodes_once_they_are_set(served, kind, command, limit):
    """Also beyond what a packed record can have."""
    client = served.client(2)
    assert served.client(1).call("CONFIG", "SET", f"{kind}-max-listpack-value", limit) == "OK"
    for length in (1, limit, limit + 1):
        client.call(*command.split(), "x" * length)
        assert (client.call("OBJECT", "ENCODING", "a") == "listpack") == (length <= limit)


def test_streams_and_hyperloglogs_follow_their_settings(served):
    client = served.client()
    client.call("CONFIG", "SET", "stream-node-max-entries", 2, "hll-sparse-max-bytes", 0)
    for _ in range(5):
        client.call("XADD", "a", "*", "f", "v")
    client.call("PFADD", "b", "x")
    assert (client.call("XTRIM", "a", "MAXLEN", "~", 2), client.call("STRLEN", "b")) == (2, 12304)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_rewrite_changes_only_what_was_set(tmp_path, encoding):
    path = tmp_path / "node.toml"
    path.write_bytes("# mine\r\nMaxMemory = 5 # why\r\ngroups = 4".encode(encoding))
    path.chmod(0o640)
    with Site(file=path) as site:
        client = site.client()
        client.ask("CONFIG", "SET", "maxmemory", "1mb", "timeout", "7")
        assert client.ask("CONFIG", "REWRITE") == b"+OK\r\n"
    assert path.read_text() == '# mine\nMaxMemory = "1mb" # why\ngroups = 4\ntimeout = 7\n'
    assert (load_config(file=path).maxmemory, path.stat().st_mode & 0o777) == (1 << 20, 0o640)


def test_a_hidden_name_matches_no_pattern(site):
    client = site.client()
    assert client.ask("CONFIG", "GET", "key-load-*") == b"*0\r\n"
    assert client.ask("CONFIG", "GET", "KEY-load-delay").startswith(b"*2")
