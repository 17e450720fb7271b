"""The settings of a node in a container, who counts as its host, and the variables of Services."""

from __future__ import annotations

from pathlib import Path

import pytest

from redraft.base.configuration.config import Config
from redraft.base.configuration.config_loader import load_config, read_settings, unknown_variables
from redraft.base.configuration.process_config import process_configs
from redraft.base.configuration.settings import SETTINGS
from redraft.base.container import driver_of, host_addresses
from redraft.base.errors import ConfigError
from tests.support.deploy.service_variables import variables_of_service

IMAGE = {"REDRAFT_CONTAINER": "yes"}
SECRET = {"REDRAFT_CLUSTER_SECRET": "s" * 64}
ROUTES = """\
Iface	Destination	Gateway 	Flags	RefCnt	Use	Metric	Mask		MTU	Window	IRTT
eth0	00000000	010011AC	0003	0	0	0	00000000	0	0	0
eth0	000011AC	00000000	0001	0	0	0	0000FFFF	0	0	0
eth0	0000000A	070011AC	0003	0	0	0	000000FF	0	0	0
"""


def test_no_name_of_a_service_sets_a_setting_or_causes_a_warning() -> None:
    """A port that is really given, and a mistyped variable, are still seen."""
    names = {"REDRAFT", "REDRAFT_NODES", *(each.variable.removesuffix("_PORT") for each in SETTINGS)}
    environ = {key: value for name in names for key, value in variables_of_service(name).items()}
    assert load_config(environ=environ) == load_config()
    environ |= {"REDRAFT_HTTP_PORT": "9121", "REDRAFT_HTTP_PROT": "9121"}
    assert load_config(environ=environ).http_port == 9121
    assert unknown_variables(environ) == ["REDRAFT_HTTP_PROT"]


def test_a_single_node_is_open_to_clients_but_not_to_peers() -> None:
    """Its address is the one that it had in the image of 0.2, and does not depend on the container."""
    config = load_config({"processes": 2}, environ=IMAGE)
    assert (config.host, config.own_address, config.published) == ("0.0.0.0", load_config().own_address, True)
    assert [each.peer_host for each in process_configs(config, [0, 1])] == ["127.0.0.1"] * 2
    assert load_config(environ=IMAGE | SECRET).peer_host == "0.0.0.0"


def test_a_single_node_may_advertise_any_address_without_a_secret() -> None:
    """It could in the image of 0.2.  Its peer port stays closed to other machines."""
    config = load_config({"advertise": "a:6379"}, environ=IMAGE)
    assert (config.own_address.host, config.peer_host, config.needs_protection) == ("a", "127.0.0.1", True)


def test_the_image_does_not_open_a_node_that_listened_on_the_loopback_address_before() -> None:
    """One that was told to listen elsewhere keeps the clients that it has."""
    assert load_config(environ=IMAGE | SECRET).changed(maxclients=1).needs_protection
    assert all(
        each.needs_protection
        for each in process_configs(load_config({"processes": 2}, environ=IMAGE | SECRET), [0, 1])
    )
    assert not load_config({"listen": "0.0.0.0:6379"}, environ=IMAGE | SECRET).needs_protection


def test_given_addresses_win_over_those_for_a_container(tmp_path: Path) -> None:
    """From a file too; a redis.conf without `bind` listens on all interfaces, as it does for Redis."""
    toml, conf = tmp_path / "a.toml", tmp_path / "redis.conf"
    toml.write_text('listen = "127.0.0.1:7000"\n', encoding="utf-8")
    conf.write_text("port 7001\n", encoding="utf-8")
    assert str(load_config(file=toml, environ=IMAGE).listen) == "127.0.0.1:7000"
    assert str(load_config(file=conf, environ=IMAGE).listen) == "0.0.0.0:7001"
    assert str(Config(**read_settings(environ=IMAGE, port=7002)).own_address) == "127.0.0.1:7002"
    assert not load_config({"announce": "db:16000"}, environ=IMAGE).published


@pytest.mark.parametrize(
    ("flags", "more", "complaint"),
    [
        ({"advertise": "a:6379", "processes": "2"}, {}, "needs a cluster secret"),
        ({"advertise": "127.0.0.1:6379", "join": "b:6379"}, {}, "needs a cluster secret"),
        ({"advertise": "a:6379", "cluster": "a:6379,b:6379"}, {}, "needs a cluster secret"),
        ({"listen": "192.0.2.1:6379"}, {}, "Without a cluster secret"),
        ({"join": "b:6379"}, SECRET, "set advertise"),
        ({"cluster": "a:6379,b:6379"}, SECRET, "set advertise"),
    ],
)
def test_a_node_with_peers_needs_a_secret_and_an_address(
    flags: dict[str, str], more: dict[str, str], complaint: str
) -> None:
    with pytest.raises(ConfigError, match=complaint):
        load_config(flags, environ=IMAGE | more)


def test_secrets_are_not_among_the_flags_that_are_saved() -> None:
    """A supervisor passes a secret to its processes as if it were a flag."""
    assert load_config({"cluster_secret": "s" * 64, "groups": 2, "engine": None}).flags == (("groups", "2"),)


@pytest.mark.parametrize(
    ("driver", "environ", "trusted"),
    [
        ("veth", {}, {"172.17.0.1"}),
        ("veth", {"KUBERNETES_SERVICE_HOST": "10.96.0.1"}, set()),
        ("macvlan", {}, set()),
        ("virtio_net", {}, set()),
        ("", {}, set()),
    ],
)
def test_only_the_default_gateway_of_a_bridge_is_the_host(
    tmp_path: Path, driver: str, environ: dict[str, str], trusted: set[str]
) -> None:
    (tmp_path / "route").write_text(ROUTES, encoding="utf-8")
    assert host_addresses(environ, tmp_path / "route", lambda _interface: driver) == trusted


def test_a_system_that_tells_nothing_has_no_host(tmp_path: Path) -> None:
    assert host_addresses({}, tmp_path / "missing") == set()
    assert driver_of("missing0") == ""
