"""The directory of `redraft local`, which holds everything needed to restart the cluster.

DIR/local.json    the flags of the first start: nodes, initial groups, engine, first port
DIR/local.lock    locked while `redraft local` runs here; contains its PID
DIR/secret        the cluster secret, created at the first start, readable by its owner only
DIR/node-N.toml   the settings of node N for `redraft server --config`, written at each start
DIR/node-N.log    the log messages of node N
DIR/node-N/       the data directory of node N
"""

from __future__ import annotations

import json
import os
import secrets
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

import msgspec

from redraft.base.address import Address
from redraft.base.apply_format import NODES_MAX
from redraft.base.configuration.config import Config
from redraft.base.configuration.config_loader import load_config
from redraft.base.configuration.settings import SETTING_BY_NAME, SETTINGS
from redraft.base.errors import ConfigError, DirectoryError
from redraft.base.files import replace_file, take_lock
from redraft.base.limits import MEMORY_BUDGET_BYTES_MIN
from redraft.base.system_memory import system_memory
from redraft.node.startup.data_directory import check_readable, is_formed

HOST = "127.0.0.1"
SHAPE_FILE = "local.json"
LOCK_FILE = "local.lock"
FORMAT = 1
OWN_SETTINGS = ("listen", "advertise", "cluster", "cluster_secret_file", "dir", "engine", "groups")
"""The settings that `redraft local` chooses.  Other settings come from flags, --config and variables."""
PORT_SETTINGS = (
    "processes",
    "primary_port",
    "replica_port",
    "peer_port",
    "tls_primary_port",
    "tls_replica_port",
    "plain_ports",
)
"""The settings that `redraft local` rejects, because it derives each node's ports from one client port."""
LISTENERS = ("http_port", "https_port", "tls_port", "sentinel_port", "sentinel_replica_port", "unixsocket")
"""The optional listener settings.  Nodes get consecutive ports, and only the first gets the Unix socket."""


@dataclass(frozen=True, slots=True)
class ClusterShape:
    """The flags that a local cluster was created with; later starts can't change them."""

    nodes: int = 3
    groups: int = 3
    port: int = 6379
    engine: str = "hash"

    def __post_init__(self) -> None:
        if not 1 <= self.nodes <= NODES_MAX:
            raise ConfigError(f"--nodes must be from 1 to {NODES_MAX}, not {self.nodes}.")
        if self.port < 1:
            raise ConfigError(
                f"--port must be a port such as 7000, not {self.port}: only `redraft server` can choose one."
            )
        for name in ("groups", "engine"):
            SETTING_BY_NAME[name].check(getattr(self, name))

    @property
    def addresses(self) -> tuple[Address, ...]:
        """The client addresses of the nodes, on consecutive ports."""
        return tuple(Address(HOST, self.port + number) for number in range(self.nodes))


class LocalDirectory:
    """A local cluster's directory, locked by this process.  `new` is true if it holds no cluster yet."""

    def __init__(self, path: Path, flags: Mapping[str, Any]) -> None:
        """Lock the directory and read the cluster's saved parameters, or use `flags` for a new cluster.

        A flag is None if it wasn't given.  Only the lock is written.  Raises DirectoryError or ConfigError.
        """
        given = {name: value for name, value in flags.items() if value is not None}
        self.path = path
        check_readable(self.data_of(1), path)
        contents = _contents(path)
        self._secret = path / "secret"
        self._lock = _lock(path)
        try:
            saved = _read_shape(path)
            if saved is None and contents - {LOCK_FILE}:
                raise DirectoryError(
                    f"{path} is not empty and does not belong to `redraft local`: "
                    "choose another directory with --dir."
                )
            self.shape = saved or ClusterShape(**given)
            _check_same(path, self.shape, given)
        except BaseException:
            self.close()
            raise
        self.new = saved is None
        self._engine_given = "engine" in given
        self._groups_given = "groups" in given or self.shape.groups != ClusterShape().groups

    def close(self) -> None:
        """Unlock the directory."""
        os.close(self._lock)

    def log_of(self, number: int) -> Path:
        """Return the log file of a node, numbered from 1."""
        return self.path / f"node-{number}.log"

    def data_of(self, number: int) -> Path:
        """Return the data directory of a node, numbered from 1."""
        return self.path / f"node-{number}"

    def settings_of(self, number: int) -> Path:
        """Return the TOML file of a node, numbered from 1."""
        return self.path / f"node-{number}.toml"

    def configs(self, extra: Mapping[str, object]) -> list[Config]:
        """Return the configuration of each node, with `extra` settings but without the secret."""
        return [
            load_config(self._values(number, extra), environ=node_environment())
            for number in range(1, self.shape.nodes + 1)
        ]

    def save(self, extra: Mapping[str, object]) -> None:
        """Write every node's settings file, and the cluster's secret and parameters if they are new."""
        if not self._secret.exists():
            _write(self._secret, secrets.token_hex(32) + "\n", mode=0o600)
        if self.new:
            text = json.dumps({"format": FORMAT, **asdict(self.shape)}, indent=2)
            _write(self.path / SHAPE_FILE, text + "\n")
        for number in range(1, self.shape.nodes + 1):
            values = self._values(number, extra) | {"cluster_secret_file": str(self._secret.absolute())}
            head = f"# Node {number} of {self.path.absolute()}, overwritten by each `redraft local`.\n"
            lines = [f"{name} = {_toml(value)}\n" for name, value in values.items()]
            _write(self.settings_of(number), head + "".join(lines))

    def _values(self, number: int, extra: Mapping[str, object]) -> dict[str, object]:
        addresses = self.shape.addresses
        groups = (
            {"groups": self.shape.groups} if self._groups_given else {}
        )  # Leaving `groups` unset lets the controller choose the number of groups.
        # A node that was converted on its own keeps its engine, unless this start names one.
        is_new = not is_formed(self.data_of(number)) and self.shape.engine != ClusterShape().engine
        engine = {"engine": self.shape.engine} if self._engine_given or is_new else {}
        budget = max(system_memory().budget(0) // self.shape.nodes, MEMORY_BUDGET_BYTES_MIN)
        return {
            "memory_budget": budget,
            **extra,
            **_own_listeners(number, extra),
            "listen": addresses[number - 1].client,
            "cluster": ",".join(each.client for each in addresses),
            "dir": str(self.data_of(number).absolute()),
            **engine,
            **groups,
        }


def _own_listeners(number: int, extra: Mapping[str, object]) -> dict[str, object]:
    own: dict[str, object] = {}
    for name in LISTENERS:
        setting = SETTING_BY_NAME[name]
        given = os.environ.get(setting.variable, extra.get(name))
        if given and (value := setting.read(given)):
            own[name] = value + number - 1 if isinstance(value, int) else str(value) * (number == 1)
    return own


def ignored_variables() -> list[str]:
    """Return the variables in the environment for settings that `redraft local` chooses itself."""
    names = {*OWN_SETTINGS, *PORT_SETTINGS, *(each.name for each in SETTINGS if each.secret)}
    names -= {"engine", "groups", "requirepass", "tls_key_file_pass", "tls_client_key_file_pass"}
    return [each.variable for each in SETTINGS if each.name in names and each.variable in os.environ]


def node_environment() -> dict[str, str]:
    """Return the environment for a node, without variables that would override its generated settings."""
    replaced = {SETTING_BY_NAME[name].variable for name in (*OWN_SETTINGS, *LISTENERS)}
    replaced |= {"REDRAFT_CONFIG", *ignored_variables()}
    return {name: value for name, value in os.environ.items() if name not in replaced}


def _contents(path: Path) -> set[str]:
    """Return the names in the directory, which is created if it does not exist."""
    try:
        path.mkdir(parents=True, exist_ok=True)
        return set(os.listdir(path))
    except FileExistsError:
        raise DirectoryError(f"{path} is a file, not a directory: choose another path with --dir.") from None
    except OSError as error:
        raise DirectoryError(
            f"{path} can't be used ({error.strerror}): choose another directory with --dir."
        ) from None


def _lock(path: Path) -> int:
    try:
        return take_lock(path / LOCK_FILE, 0o644)
    except BlockingIOError:
        owner = (path / LOCK_FILE).read_text(errors="replace").strip()
        raise DirectoryError(
            f"{path} is in use by a running `redraft local` (pid {owner or 'unknown'}): "
            "stop it, or choose another directory with --dir."
        ) from None
    except OSError as error:
        raise DirectoryError(
            f"{path} can't be written ({error.strerror}): choose another directory with --dir."
        ) from None


def _read_shape(path: Path) -> ClusterShape | None:
    file = path / SHAPE_FILE
    try:
        values = msgspec.json.decode(file.read_bytes(), type=dict[str, Any])
        if values.pop("format", None) != FORMAT:
            raise DirectoryError(
                f"{file} was written by another version of redraft: use that version, or another --dir."
            )
        return ClusterShape(**values)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.MsgspecError, TypeError) as error:
        raise DirectoryError(
            f"{file} can't be read ({error}): choose another directory with --dir."
        ) from None


def _check_same(path: Path, saved: ClusterShape, given: Mapping[str, Any]) -> None:
    for name, value in given.items():
        kept = getattr(saved, name)
        if value != kept:
            raise ConfigError(
                f"{path} was created with --{name} {kept}, and --{name} {value} can't change that: "
                "omit the flag to continue, or create a new cluster with another --dir."
            )


def _write(path: Path, text: str, mode: int = 0o644) -> None:
    try:
        replace_file(path, text.encode(), mode=mode)
    except OSError as error:
        raise DirectoryError(
            f"{path} can't be written ({error.strerror}): choose another directory with --dir."
        ) from None


def _toml(value: object) -> str:
    """Return a value as TOML, in which strings, numbers and lists are written as in JSON."""
    return json.dumps(value if isinstance(value, (int, str, list)) else str(value))
