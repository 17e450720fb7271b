"""Settings, addresses and sizes: what is derived, and what is refused."""

from __future__ import annotations

import dataclasses
from pathlib import Path

import pytest

from redraft.base.address import Address, parse_address, parse_addresses, parse_announced
from redraft.base.configuration.config_loader import load_config, read_settings, unknown_variables
from redraft.base.configuration.setting_types import parse_size, show_size
from redraft.base.configuration.settings import SETTINGS, Settings
from redraft.base.errors import ConfigError

SECRET = "a secret of enough bytes"


def test_config_defaults_are_a_cluster_of_one() -> None:
    """A node alone on Redis's port; its other ports are derived from that."""
    config = load_config()
    assert (config.host, config.port) == ("127.0.0.1", 6379)
    assert (config.primary_port, config.replica_port, config.peer_port) == (7379, 8379, 16379)
    assert config.cluster == (config.own_address,)
    assert load_config({"peer_port": "9999"}).cluster[0].peer_port == 9999


@pytest.mark.parametrize(
    ("announce", "shown"),
    [
        ("", "127.0.0.1:7000:7777:9000"),
        ("redis.example.com", "redis.example.com:7000:7777:9000"),
        ("203.0.113.7:30000", "203.0.113.7:30000:30777:32000"),
        ("203.0.113.7:1:2:3", "203.0.113.7:1:2:3"),
        ("[2001:db8::1]:30000", "[2001:db8::1]:30000:30777:32000"),
    ],
)
def test_config_derives_announced_ports(announce: str, shown: str) -> None:
    """A host alone keeps the ports, a client port shifts the others, three ports are used as given."""
    config = load_config({"listen": "127.0.0.1:7000", "primary_port": "7777", "announce": announce})
    assert str(config.announced) == shown
    assert config.changed(maxclients=7).announced == config.announced
    assert parse_announced(shown) == config.announced


def test_config_later_sources_win(tmp_path: Path) -> None:
    """Defaults give way to the file, the file to the environment, the environment to flags."""
    file = tmp_path / "redraft.toml"
    file.write_text('maxclients = 1\ngroups = 1\nread-mode = "lease"\ncluster = ["127.0.0.1:6379"]\n')
    environ = {"REDRAFT_MAXCLIENTS": "2", "REDRAFT_GROUPS": "2"}
    config = load_config({"groups": 4, "engine": None}, file=file, environ=environ)
    assert (config.maxclients, config.groups, config.read_mode, config.engine) == (2, 4, "lease", "hash")
    assert load_config(environ={"REDRAFT_CONFIG": str(file)}).maxclients == 1


def test_config_knows_whether_the_groups_were_chosen() -> None:
    """The default number counts as chosen when it is given."""
    assert load_config({"groups": 3}).groups_given
    assert load_config(environ={"REDRAFT_GROUPS": "3"}).changed(maxclients=1).groups_given
    assert not load_config({"groups": None}).groups_given


@pytest.mark.parametrize(
    ("flags", "sentence"),
    [
        ({"listen": "6379"}, "is not an address"),
        ({"listen": "::1:6379"}, "in brackets"),
        ({"listen": "127.0.0.1:70000"}, "no valid port"),
        ({"announce": "a:b"}, "HOST:PORT:PRIMARY:REPLICA"),
        ({"announce": "a:1:2"}, "HOST:PORT:PRIMARY:REPLICA"),
        ({"announce": "::1:6379"}, "in brackets"),
        ({"announce": "a:0"}, "HOST:PORT:PRIMARY:REPLICA"),
        ({"announce": "0.0.0.0"}, "Clients can't connect to 0.0.0.0"),
        ({"announce": "a:65000"}, "set announce to three different ports"),
        ({"announce": "a:1:1:2"}, "set announce to three different ports"),
        ({"listen": "127.0.0.1:60000"}, "leaves no room for peer_port"),
        ({"listen": "0.0.0.0:6379", "advertise": "10.0.0.1:6379"}, "loopback addresses only"),
        ({"listen": "0.0.0.0:6379", "cluster_secret": SECRET}, "set advertise"),
        ({"cluster": "127.0.0.1:1,127.0.0.1:2"}, "is not in cluster"),
        ({"cluster": "127.0.0.1:6379,127.0.0.1:6379"}, "twice"),
        ({"cluster": "127.0.0.1:6379,127.0.0.1:6380", "peer_port": 5}, "@5 in cluster"),
        ({"cluster": "127.0.0.1:6379,127.0.0.1:60000"}, "60000@PEERPORT"),
        ({"primary_port": 6379}, "both 6379"),
        ({"cluster_secret": "short"}, "at least 16|must have 16"),
        ({"heartbeat_ms": 300}, "a third of election_timeout_ms"),
        ({"leader_wait_ms": 6000}, "at most request_timeout_ms"),
        ({"entry_bytes_max": "8mb"}, "append_bytes_max"),
        ({"engine": "leveldb"}, "choose one of hash, btree, rocksdb"),
        ({"groups": 0}, "at least 1"),
        ({"groups": 20000}, "at most 16384"),
        ({"memory_budget": "1mb"}, "--memory-budget must be at least"),
        ({"engine_memory_bytes": "1kb"}, "--engine-memory-bytes must be at least"),
        ({"maxmemory": "lots"}, "--maxmemory must be a size such as 64mb"),
        ({"maxclients": "many"}, "--maxclients must be a whole number"),
        ({"cluster_secret_file": "/nowhere/secret"}, "can't be read: No such file"),
    ],
)
def test_config_errors_are_one_sentence(flags: dict[str, object], sentence: str) -> None:
    """For each invalid setting or combination."""
    with pytest.raises(ConfigError, match=sentence) as caught:
        load_config(flags)
    text = str(caught.value)
    assert text.endswith((".", "?", ")")), text
    assert "\n" not in text


def test_config_with_a_secret_may_listen_anywhere(tmp_path: Path) -> None:
    """A secret from a file (white space stripped) or the environment opens other addresses."""
    file = tmp_path / "secret"
    file.write_text(SECRET + "\n")
    flags = {"listen": "0.0.0.0:6379", "advertise": "node1:6379", "cluster": "node1:6379,node2:6379"}
    assert load_config(flags | {"cluster_secret_file": str(file)}).cluster_secret == SECRET
    assert load_config(flags, environ={"REDRAFT_CLUSTER_SECRET": SECRET}).own_address == Address(
        "node1", 6379
    )
    file.write_text("\n")
    with pytest.raises(ConfigError, match="is empty"):
        load_config(flags | {"cluster_secret_file": str(file)})


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
def test_config_reads_files_as_editors_save_them(tmp_path: Path, encoding: str, line_end: str) -> None:
    """A byte-order mark, UTF-16 and Windows line ends change no settings; the handshake accepts the mark."""
    secret, file = tmp_path / "secret", tmp_path / "redraft.toml"
    secret.write_text(SECRET + line_end, encoding=encoding, newline="")
    lines = ["# für Müller", f'cluster_secret_file = "{secret}"', 'Engine = "BTREE"', ""]
    file.write_text(line_end.join(lines), encoding=encoding, newline="")
    config = load_config(file=file)
    assert (config.cluster_secret, config.engine) == (SECRET, "btree")


@pytest.mark.parametrize(
    ("data", "sentence"),
    [
        ("a\nä".encode("cp1252"), r"not UTF-8 text \(line 2\): save it as UTF-8"),
        ("a secret of enough".encode("utf-16-le"), "NUL characters, as UTF-16 text has: save it as UTF-8"),
    ],
)
def test_config_names_the_encoding_that_it_can_not_read(tmp_path: Path, data: bytes, sentence: str) -> None:
    """In both kinds of files."""
    file = tmp_path / "file"
    file.write_bytes(data)
    with pytest.raises(ConfigError, match=f"configuration file .* {sentence}"):
        load_config(file=file)
    with pytest.raises(ConfigError, match=f"secret file .* {sentence}"):
        load_config({"cluster_secret_file": str(file)})


def test_config_keeps_its_secret_out_of_its_repr() -> None:
    """So it can be logged."""
    assert SECRET not in repr(load_config({"cluster_secret": SECRET}))


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("max_clients = 3", "did you mean maxclients"),
        ("zzz = 3", "docs/reference/configuration.md"),
        ("x = = 3", "not valid TOML"),
        ("read-mode = 'index'\nread_mode = 'lease'", "twice"),
    ],
)
def test_config_file_with_an_unknown_key_is_refused(tmp_path: Path, text: str, sentence: str) -> None:
    """A typo is an error and does not silently mean the default."""
    file = tmp_path / "redraft.toml"
    file.write_text(text)
    with pytest.raises(ConfigError, match=sentence):
        load_config(file=file)


def test_unknown_variables_are_listed() -> None:
    """For a warning about typos; variables of other programs are ignored."""
    environ = {"REDRAFT_MAXMEMROY": "1", "REDRAFT_MAXMEMORY": "1", "REDRAFT_CFLAGS": "-g", "HOME": "/"}
    assert unknown_variables(environ) == ["REDRAFT_MAXMEMROY"]
    assert unknown_variables({"REDRAFT_PURE": "1"}) == ["REDRAFT_PURE"]


def test_config_changed_parses_and_checks_values() -> None:
    """As CONFIG SET needs it."""
    config = load_config()
    assert config.changed(maxmemory="1gb").maxmemory == 2**30
    with pytest.raises(ConfigError, match="at least 1"):
        config.changed(maxclients="0")


def test_config_declares_every_field_as_a_documented_setting() -> None:
    """Every field has a type, a section and a description, and accepts its default."""
    assert sorted(each.name for each in SETTINGS) == sorted(
        field.name for field in dataclasses.fields(Settings)
    )
    for each in SETTINGS:
        assert each.doc.endswith("."), each.name
        assert each.section
        assert each.show(each.default) is not None
        each.check(each.default)


def test_address_is_parsed_and_formatted() -> None:
    """With IPv6 hosts in brackets."""
    for text in ("127.0.0.1:6379", "[::1]:6379", "node-1.example:1", "localhost:6379@7"):
        assert str(parse_address(text)) == text
    assert [each.peer_port for each in parse_addresses("a:1, b:2@9,")] == [10001, 9]
    assert parse_address("[::1]:1").is_loopback
    assert parse_address("127.9.9.9:1").is_loopback
    assert not parse_address("example:1").is_loopback


@pytest.mark.parametrize(
    ("text", "count"),
    [("0", 0), ("64mb", 64 << 20), ("1gb", 1 << 30), ("5k", 5000), ("7 kb", 7168), ("9b", 9)],
)
def test_sizes_are_parsed_as_in_redis(text: str, count: int) -> None:
    """kb is 1024, k is 1000; a formatted size is parsed as the same number."""
    assert parse_size(text) == count
    assert parse_size(show_size(count)) == count


@pytest.mark.parametrize(
    ("text", "given", "listen"),
    [
        ("port = 7000", {}, "127.0.0.1:7000"),
        ("port = 0", {}, "127.0.0.1:0"),
        ('bind = "::1"', {}, "[::1]:6379"),
        ('bind = ["localhost"]\nport = "7000"', {}, "localhost:7000"),
        ('listen = "127.0.0.2:1"\nport = 7000', {}, "127.0.0.2:7000"),
        ("container = true\nport = 7000", {}, "0.0.0.0:7000"),
        ("port = 7000", {"environ": {"REDRAFT_LISTEN": "127.0.0.2:1"}}, "127.0.0.2:1"),
        ("port = 7000", {"bind": "*"}, "*:7000"),
        ('bind = "127.0.0.2"\nport = 7000', {"port": 7001}, "127.0.0.2:7001"),
        ("", {"flags": {"listen": "127.0.0.2:1"}, "bind": "[::1]"}, "[::1]:1"),
    ],
)
def test_bind_and_port_replace_parts_of_listen(tmp_path: Path, text: str, given: dict, listen: str) -> None:
    """Variables and flags still override the file, and the saved flags lead to the same address."""
    file = tmp_path / "redraft.toml"
    file.write_text(text)
    settings = read_settings(file=file, **given)
    assert str(settings["listen"]) == listen
    again = read_settings(dict(settings["flags"]), file=file, environ=given.get("environ"))
    assert again["listen"] == settings["listen"]
    names_host = "bind" in text or "listen" in text or given.keys() - {"port"}
    assert settings["listen_given"] is bool(names_host), "a pod would replace the host otherwise"


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ('bind = "127.0.0.1 -::1"', "bind takes one host"),
        ('bind = ["127.0.0.1", "::1"]', "bind takes one host"),
        ('bind = "127.0.0.1:7000"', "without a port"),
        ("port = 70000", "has no valid port"),
        ("port = 0\ntls_port = 7000", "set plain_ports = false"),
        ("port = true", "has no valid port"),
    ],
)
def test_wrong_bind_or_port_is_refused(tmp_path: Path, text: str, sentence: str) -> None:
    file = tmp_path / "redraft.toml"
    file.write_text(text)
    with pytest.raises(ConfigError, match=sentence):
        load_config(file=file)


@pytest.mark.parametrize(
    ("url", "address"),
    [
        ("redis://db.example:7000", Address("db.example", 7000)),
        (" redis://10.0.0.1/ ", Address("10.0.0.1", 6379)),
        ("valkey://[::1]:7000/0", Address("::1", 7000)),
    ],
)
def test_url_is_an_address(url: str, address: Address) -> None:
    assert parse_address(url) == address
    assert parse_addresses(f"{url},{url}") == (address, address)
    assert read_settings({"join": url})["join"] == address
    assert parse_announced(url)[:2] == address[:2]


@pytest.mark.parametrize(
    ("url", "advice"),
    [
        ("rediss://db:7000", "add --tls"),
        ("rediss://:hunter2@db:7000", "add --tls"),
        ("redis://:hunter2@db:7000", "--askpass"),
        ("redis://hunter2@db", "--askpass"),
        ("redis://db?password=hunter2", "--askpass"),
        ("redis://db:7000/3", "without a login or a database"),
        ("http://db:7000", "write HOST:PORT"),
        ("redis://db:70000", "has no valid port"),
    ],
)
def test_url_with_more_than_an_address_is_refused(url: str, advice: str) -> None:
    """Nothing in a URL is ignored, and the error never shows its password."""
    with pytest.raises(ConfigError, match=advice) as caught:
        parse_address(url)
    assert "hunter2" not in str(caught.value)


@pytest.mark.parametrize("line_end", ["\n", "\r\n", ""])
@pytest.mark.parametrize(
    ("line", "corrected"),
    [
        ("maxmemory = 1gb", 'maxmemory = "1gb"'),
        ("  Ordered-Pipelines=yes  # slower", 'ordered_pipelines = "yes"'),
        ("maxmemory 1gb", 'maxmemory = "1gb"'),
        ("port: 7000", "port = 7000"),
        ("save 900 1", 'save = "900 1"'),
        ("engine = \u201cbtree\u201d", 'engine = "btree"'),
        ('engine = "btree', 'engine = "btree"'),
        ("unixsocketperm = 0770", 'unixsocketperm = "0770"'),
        ("controller_off = [split, merge]", 'controller_off = "split,merge"'),
        ('dir = "C:\\data"', 'dir = "C:\\\\data"'),
    ],
)
def test_invalid_toml_line_is_shown_corrected(
    tmp_path: Path, line: str, corrected: str, line_end: str
) -> None:
    """The corrected line loads."""
    file = tmp_path / "redraft.toml"
    file.write_text(f"# settings\ntimeout = 1\n{line}{line_end}", newline="")
    with pytest.raises(ConfigError) as raised:
        load_config(file=file)
    assert f"{file} is not valid TOML: in line 3, write {corrected} (" in str(raised.value)
    file.write_text(corrected)
    load_config(file=file)


@pytest.mark.parametrize(
    ("name", "text", "cure"),
    [
        ("a.toml", "requirepass = hunter2", 'line 1, write requirepass = "..."'),
        ("a.toml", "cluster-secret hunter2", 'line 1, write cluster_secret = "..."'),
        ("a.toml", "dir = data requirepass = hunter2", 'write dir = "..."'),
        ("a.toml", "archive_dir = s3://me:hunter2@host/a", 'write archive_dir = "..."'),
        ("a.toml", "masterauth hunter2", "line 1 has masterauth, which only a redis.conf can set"),
        ("a.toml", "timeout = 1\nhunter2 hunter2", "at line 2"),
        ("a.toml", "dir = a\rrequirepass = hunter2\r", "LF or CRLF"),
        ("a.toml", "requirepass = 'a'\nrequirepass = 'hunter2'", "line 2 sets requirepass a second time"),
        ("a.conf", "timeout 1\nrequirepass = hunter2", "a.conf:2: .* write `requirepass VALUE`"),
    ],
)
def test_invalid_line_gets_a_cure_without_its_secret(tmp_path: Path, name: str, text: str, cure: str) -> None:
    (file := tmp_path / name).write_text(text, newline="")
    with pytest.raises(ConfigError, match=cure) as raised:
        load_config(file=file)
    assert "hunter2" not in str(raised.value).replace(str(tmp_path), "")
