"""A redis.conf is used, its other lines are named, and none that protects something is dropped."""

from __future__ import annotations

from pathlib import Path

import pytest

from redraft.base.config import Config
from redraft.base.config_loader import load_config
from redraft.base.config_rewrite import rewrite_config
from redraft.base.errors import ConfigError

USUAL = """\
# it's a comment
bind 127.0.0.1 -::1
PORT 7000
dir {0}
logfile redis.log
daemonize yes
save 900 1
save 60 5
hz 10
maxmemory 1gb
maxmemory 2GB
hash-max-ziplist-entries 7
requirepass "a \\"b\\x21 #é"
client-output-buffer-limit pubsub 1mb 2kb 3 replica 0 0 0
of-a-later-release 1
locality 'zone=a'
include conf.d/*.conf
"""


def load(directory: Path, text: str, encoding: str = "utf-8", newline: str = "\n") -> Config:
    (directory / "redis.conf").write_text(text.format(directory), encoding=encoding, newline=newline)
    return load_config(file=directory / "redis.conf")


@pytest.mark.parametrize(("encoding", "newline"), [("utf-8", "\n"), ("utf-8-sig", "\r\n"), ("utf-16", "\r")])
def test_redis_conf_is_used_or_named(tmp_path: Path, encoding: str, newline: str) -> None:
    """Also after CONFIG REWRITE, whose values override those of included files."""
    (tmp_path / "conf.d").mkdir()
    (tmp_path / "conf.d" / "a.conf").write_text("timeout 9")
    (tmp_path / "dump.rdb").touch()
    config = load(tmp_path, USUAL, encoding, newline)
    assert (str(config.listen), config.maxmemory, config.timeout) == ("127.0.0.1:7000", 2 << 30, 9)
    assert (config.dir, config.logfile) == (tmp_path / "redraft-data", tmp_path / "redis.log")
    assert (config.requirepass, config.locality) == ('a "b! #é', "zone=a")
    assert (config.hash_max_listpack_entries, config.pubsub_output_buffer_soft_limit) == (7, 2048)
    assert config.save == (900, 1, 60, 5)
    for word in ("daemonize", "hz", "of-a-later-release", "limit replica", "dump.rdb", "one address"):
        assert word in " ".join(config.notes)

    changes = {
        "timeout": 5,
        "maxmemory": 1,
        "log_level": "error",
        "client_output_buffer_limit": 8,
        "tls_ciphers": 'a"\nport 1',
    }
    texts = set()
    for _ in range(2):
        rewrite_config(config.file, config.changed(**changes), changes)
        texts.add(config.file.read_bytes())
    assert len(texts) == 1
    assert load_config(file=config.file) == config.changed(**changes)


@pytest.mark.parametrize(
    "line",
    [
        "rename-command CONFIG hunter2", "user default on >hunter2", "slaveof 127.0.0.1 1", "loadmodule a.so",
        "tls-ciphersuites A", "requirepas hunter2", "requirepass\xa0hunter2", "requirepass = hunter2",
        'requirepass "hunter2', 'requirepass " "', "requirepass hunter2 # old", "hunter2", "port x",
        "bind 127.0.0.1 # 0.0.0.0", 'bind ""', "include {0}/redis.conf",
        "client-output-buffer-limit normal 1",
    ],
)  # fmt: skip
def test_redis_conf_refuses_what_it_must_not_drop(tmp_path: Path, line: str) -> None:
    """By line, without a password in the message."""
    with pytest.raises(ConfigError, match=r"redis\.conf:2: ") as refused:
        load(tmp_path, f"timeout 0\n{line}")
    assert "hunter2" not in str(refused.value)


@pytest.mark.parametrize("listen", ["", "listen 127.0.0.1:7000"])
def test_redis_conf_keeps_plain_connections_out(tmp_path: Path, listen: str) -> None:
    """`port 0` closes the plain ports, and `tls-replication` encrypts the links."""
    config = load(
        tmp_path, "port 0\ntls-port 7000\ntls-cert-file a\ntls-ca-cert-file b\ntls-replication yes\n" + listen
    )
    assert (config.plain_ports, config.port, config.tls_cluster) == (False, 7000, "yes")


def test_toml_is_read_under_any_name(tmp_path: Path) -> None:
    """The content tells the format."""
    assert load(tmp_path, '# comment\ndir = "/a"').dir == Path("/a")
