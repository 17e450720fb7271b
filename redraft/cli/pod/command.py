"""The options and signal handling of `redraft pod`, which runs as a container's first process."""

from __future__ import annotations

import os
import signal
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

import click
import trio

from redraft.base.address import Address, parse_address
from redraft.base.configuration.config_loader import load_config
from redraft.base.errors import ConfigError
from redraft.base.locality import parse_locality
from redraft.cli.client.local_path import LocalPath
from redraft.cli.pod.api import Api
from redraft.cli.pod.life import Options, Pod
from redraft.cli.pod.names import HOST_TIER, Addresses, parse_pod_name
from redraft.cli.pod.server import Server
from redraft.cli.serve.lifetimes import background_tasks
from redraft.cli.serve.logs import reopen_log_file, start_logging

SERVICE_ACCOUNT: Final = "/var/run/secrets/kubernetes.io/serviceaccount"
_SECONDS: Final[dict[str, Any]] = {"show_default": True, "metavar": "SECONDS"}


def _parse_tiers(_context: click.Context, _option: click.Parameter, texts: tuple[str, ...]) -> dict[str, str]:
    tiers = [text.partition("=") for text in texts]
    if not all(label for _tier, _equals, label in tiers):
        raise click.BadParameter("write TIER=LABEL, as in zone=topology.kubernetes.io/zone")
    try:
        parse_locality(",".join(f"{tier}=x" for tier in [*(each[0] for each in tiers), HOST_TIER]))
    except ConfigError:
        raise click.BadParameter(
            f"specify up to 7 tiers with simple, distinct names other than {HOST_TIER}"
        ) from None
    return {tier: label for tier, _equals, label in tiers}


@click.command()
@click.option("--name", required=True, metavar="POD", help="The pod's name, such as redraft-0.")
@click.option("--namespace", required=True, metavar="NAME", help="The pod's namespace.")
@click.option("--node", required=True, metavar="NAME", help="The Kubernetes node that the pod runs on.")
@click.option(
    "--address",
    required=True,
    metavar="HOST:PORT",
    help="The stable address of each pod, with {ordinal} in place of its number.",
)
@click.option(
    "--locality-label",
    "tiers",
    multiple=True,
    callback=_parse_tiers,
    metavar="TIER=LABEL",
    help=(
        "Take a tier of the locality from a label of the Kubernetes node. Repeat the option for each tier, "
        "widest first. The narrowest tier is always host=NODE."
    ),
)
@click.option(
    "--stop-delay",
    "stop_delay_s",
    type=click.FloatRange(min=0),
    default=2.0,
    help="How long to keep serving after SIGTERM, while Services stop sending new clients.",
    **_SECONDS,
)
@click.option(
    "--stop-timeout",
    "stop_timeout_s",
    type=click.FloatRange(min=0),
    default=60.0,
    help="How long a restart may wait until the node is safe to stop. It limits neither a scale-down, nor "
    "the wait of a ready node that a quorum needs.",
    **_SECONDS,
)
@click.option(
    "--interval",
    "interval_s",
    type=click.FloatRange(min=0, min_open=True),
    default=5.0,
    help="How often to read the StatefulSet.",
    **_SECONDS,
)
@click.option(
    "--api",
    metavar="HOST:PORT",
    help="The API server. Default: KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT.",
)
@click.option(
    "--service-account",
    "account",
    type=LocalPath(file_okay=False),
    default=SERVICE_ACCOUNT,
    show_default=True,
    metavar="DIR",
    help="The directory with the files token and ca.crt.",
)
def pod(
    *,
    name: str,
    namespace: str,
    node: str,
    address: str,
    tiers: dict[str, str],
    stop_delay_s: float,
    stop_timeout_s: float,
    interval_s: float,
    api: str | None,
    account: Path,
) -> int:
    """Run a server as a pod of a Kubernetes StatefulSet.

    This is the command of the Helm chart's containers.

    The server takes its settings from REDRAFT_* variables and REDRAFT_CONFIG. Its address, the list of nodes
    and its locality come from Kubernetes. At SIGTERM, a pod that has been scaled away hands its replicas
    over and leaves the cluster. Any other pod remains a member, and serves for as long as a quorum needs it.
    Ctrl-C stops the server without waiting.
    """
    stateful_set, ordinal = parse_pod_name(name)
    addresses = Addresses(address)
    if not (namespace and node):
        raise click.UsageError("--namespace and --node must not be empty.")
    client = Api(parse_address(api) if api else _api_of_pod(), account, namespace, stateful_set)
    config = load_config({"advertise": str(addresses.of(ordinal))}, environ=os.environ)
    if config.join is not None or len(config.cluster) > 1:
        raise ConfigError("A pod finds its cluster through its StatefulSet: don't set cluster or join.")
    start_logging(config)
    options = Options(ordinal, addresses, node, tiers, interval_s, stop_delay_s, stop_timeout_s)
    with _socket_directory() as directory:
        server = Server(config, Path(directory, "socket"))
        return trio.run(_run, Pod(options, client, server), server)


def _api_of_pod() -> Address:
    host, port = os.environ.get("KUBERNETES_SERVICE_HOST"), os.environ.get("KUBERNETES_SERVICE_PORT")
    if not (host and port):
        raise ConfigError(
            "This is not a Kubernetes pod (KUBERNETES_SERVICE_HOST or KUBERNETES_SERVICE_PORT is not set): "
            "outside Kubernetes, use `redraft server`."
        )
    return parse_address(f"[{host}]:{port}")


def _socket_directory() -> TemporaryDirectory[str]:
    try:
        return TemporaryDirectory(prefix="redraft-")
    except OSError:
        raise ConfigError("A pod needs a writable /tmp for a Unix socket: mount an emptyDir there.") from None


async def _run(life: Pod, server: Server) -> int:
    async with background_tasks() as nursery:
        await nursery.start(_take_signals, life, server)
        return await life.run()


async def _take_signals(life: Pod, server: Server, task_status: trio.TaskStatus[None]) -> None:
    """Handle the pod's signals.

    A second SIGTERM is ignored, because a restarted kubelet may send one while replicas are still moving.
    """
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT, signal.SIGHUP) as signals:
        task_status.started()
        async for number in signals:
            if number == signal.SIGHUP:
                reopen_log_file()
                server.reload()
                continue
            life.terminate()
            if number == signal.SIGINT:
                server.stop()
