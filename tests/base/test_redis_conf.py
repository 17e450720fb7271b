"""A redis.conf is used, its other lines are named, and none that protects something is dropped."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
import redis

from redraft.base.configuration.config import Config
from redraft.base.configuration.config_loader import load_config
from redraft.base.configuration.config_rewrite import rewrite_config
from redraft.base.configuration.redis_conf_syntax import quoted
from redraft.base.errors import ConfigError
from redraft.commands.acl.rules import describe, hash_password
from redraft.node.control.acl_file import configured_users
from tests.support import redis_server
from tests.support.cluster.ports import HOST, free_ports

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
search-workers 4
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
    config = load(tmp_path, USUAL, encoding, newline)
    assert (str(config.listen), config.maxmemory, config.timeout) == ("127.0.0.1:7000", 2 << 30, 9)
    assert (config.dir, config.logfile) == (tmp_path / "redraft-data", tmp_path / "redis.log")
    assert (config.requirepass, config.locality) == ('a "b! #é', "zone=a")
    assert (config.hash_max_listpack_entries, config.pubsub_output_buffer_soft_limit) == (7, 2048)
    assert config.save == (900, 1, 60, 5)
    for word in ("daemonize", "hz", "search-workers", "limit replica", "one address"):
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
        "rename-command CONFIG hunter2", "slaveof 127.0.0.1 1", "loadmodule a.so",
        "tls-ciphersuites A", "requirepas hunter2", "requirepass\xa0hunter2", "requirepass = hunter2",
        'requirepass "hunter2', 'requirepass " "', "requirepass hunter2 # old", "hunter2", "port x",
        "bind 127.0.0.1 # 0.0.0.0", 'bind ""', "include {0}/redis.conf",
        "client-output-buffer-limit normal 1", "of-a-later-release 1", "bind 127.0.0.1 192.0.2.1",
        "bind 127.0.0.1 -192.0.2.1", "proto-max-bulk-len 1gb", "databases 5000", "enable-debug-command local",
        "min-slaves-to-write 1", "acl-pubsub-default allchannels", "locale-collate en_US.UTF-8",
        "cluster-enabled yes", "replica-priority 0", "bf-error-rate 0.001", "search-on-timeout return",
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


def test_a_unix_socket_needs_no_port(tmp_path: Path) -> None:
    """Only the peer port stays open.  A Sentinel port would need TLS."""
    assert list(load(tmp_path, "port 0\nunixsocket redis.sock").open_ports) == ["peer_port"]
    with pytest.raises(ConfigError, match="sentinel_port requires TLS"):
        load(tmp_path, "port 0\nunixsocket redis.sock\nsentinel-port 26379")


def test_toml_is_read_under_any_name(tmp_path: Path) -> None:
    """The content tells the format."""
    assert load(tmp_path, '# comment\ndir = "/a"').dir == Path("/a")


@pytest.mark.parametrize("kind", redis_server.KINDS)
@pytest.mark.parametrize("in_acl_file", [False, True])
def test_files_that_a_real_server_wrote_are_taken(tmp_path: Path, kind: str, in_acl_file: bool) -> None:
    """After CONFIG REWRITE and ACL SAVE; the users may do what they could there.

    So is a file with all its defaults, which fails for a setting that is in no table.
    """
    (tmp_path / "users.acl").touch()
    (tmp_path / "redis.conf").write_text("tcp-backlog 65536\n" + "aclfile users.acl\n" * in_acl_file)
    [port] = free_ports(1)
    line = [redis_server.program(kind), tmp_path / "redis.conf", "--bind", HOST, "--port", str(port)]
    with subprocess.Popen(line, cwd=tmp_path, stdout=subprocess.PIPE) as process:
        try:
            assert any(b"Ready to accept" in line for line in process.stdout)
            with redis.Redis(HOST, port, protocol=2) as client:
                defaults = client.config_get("*")
                client.execute_command("ACL SETUSER app on >secret ~a* +@read (~b* +get)")
                if kind != redis_server.REDIS_7:
                    client.execute_command(
                        "ACL SETUSER app -httl +script|show"
                        if "Valkey" in kind
                        else "ACL SETUSER app -@array"
                    )
                client.config_set("maxmemory", "1gb", "maxmemory-clients", "5%")
                client.config_set("client-query-buffer-limit", "256mb")
                client.config_rewrite()
                if in_acl_file:
                    client.acl_save()
        finally:
            process.kill()
    config = load_config(file=tmp_path / "redis.conf")
    assert (config.clients_bytes_max, config.client_query_buffer_limit) == ((1 << 30) // 20, 256 << 20)
    assert sum("is lowered to its maximum" in note for note in config.notes) == 1
    users = configured_users(config)
    assert users[b"app"].password_hashes == (hash_password(b"secret"),)
    assert describe(users[b"app"]).endswith(b" (~b* resetchannels -@all +get)")
    lines = (f"{name} {value or quoted('')}" for name, value in defaults.items())
    load(tmp_path, "\n".join(lines).replace("{", "{{").replace("}", "}}"))


def test_variables_get_the_verdicts_of_directives() -> None:
    assert load_config(environ={"REDRAFT_LUA_TIME_LIMIT": "7"}).busy_reply_threshold == 7
    with pytest.raises(ConfigError, match="REDRAFT_MIN_REPLICAS_TO_WRITE can only be 0"):
        load_config(environ={"REDRAFT_MIN_REPLICAS_TO_WRITE": "1"})


def test_user_lines_open_nothing_that_was_closed(tmp_path: Path) -> None:
    default = "user default on nopass sanitize-payload ~* &* alldbs +@all\n"
    assert configured_users(load(tmp_path, default)) is None, "protected mode stays"
    assert not configured_users(load(tmp_path, default + "requirepass x"))[b"default"].nopass
    for wrong in ("user app on >hunter2 db=x", "user app >hunter2 -flushal", default + "aclfile users.acl"):
        with pytest.raises(ConfigError, match=r"redis\.conf:1: ") as refused:
            configured_users(load(tmp_path, wrong))
        assert "hunter2" not in str(refused.value)
