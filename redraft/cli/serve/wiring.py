"""Builds a node from its parts and runs it; the only module that knows every layer.

`serve` covers the time from locking the data directory to the last synced byte.  The command around it
(`redraft.cli.serve.server`) owns signals, logs and the exit code.
"""

from __future__ import annotations

import gc
import logging
import os
import random
import select
import sys
import threading
import time
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from redraft.accel.table import use_malloc
from redraft.base.address import Address
from redraft.base.apply_format import GROUPS_MAX
from redraft.base.configuration.config import Config
from redraft.base.errors import CorruptionError, DirectoryError, LogEndLostError, RemovedError
from redraft.base.limits import INDEXES_SAVE_S, TICK_MS
from redraft.base.system_memory import system_memory
from redraft.cli.serve.access import Access, PasswordCheck
from redraft.cli.serve.kept_settings import record_settings, store_changed
from redraft.cli.serve.lifetimes import background_tasks, move_on_when, notify_systemd
from redraft.cli.serve.rejoining import Rejoining, RetiredError, lost_state
from redraft.node.allocator import ProcessHeap
from redraft.node.control.acl_file import Users
from redraft.node.driver import Driver
from redraft.node.hosting.engine_conversion import convert_engines
from redraft.node.hosting.file_check import Probe
from redraft.node.hosting.first_states import settle_load
from redraft.node.hosting.replica_storage import DiskStorage, MemoryStorage, ReplicaStorage
from redraft.node.memory.memory_budget import NoCache, SharedCache
from redraft.node.node import Node
from redraft.node.runtime.clock import SystemClock
from redraft.node.runtime.read_threads import ReadThreads
from redraft.node.startup.bootstrap import Bootstrap
from redraft.node.startup.crash_marker_file import CrashMarkerFile
from redraft.node.startup.data_directory import DataDirectory, explaining_errors
from redraft.node.startup.directory_layout import ENGINE, IDENTITY, SNAPSHOTS
from redraft.node.startup.discovery import LoadBackup, find_cluster, form_cluster
from redraft.node.startup.floor_check import await_floor
from redraft.node.startup.initial_cluster import InitialCluster
from redraft.node.startup.joining import JoinHandler, join_cluster
from redraft.node.startup.other_cluster import ClusterCheck
from redraft.node.startup.set_aside import delete_former_nodes
from redraft.node.startup.stages import Share
from redraft.node.startup.startup_state import AccessSettings, StartupState
from redraft.node.transport.handshake import BootstrapStage
from redraft.node.transport.peers import Peers
from redraft.node.transport.reactor import Reactor
from redraft.node.transport.resolver import Resolver
from redraft.node.transport.security import Security
from redraft.search.loading import load_in_background
from redraft.server.clients.blocked_clients import LAST_REPORTS_MS
from redraft.server.frontend import FrontEnd
from redraft.server.monitoring.observer import Observer
from redraft.server.node_commands.config import take_changes
from redraft.storage.archive.encryption import Keys
from redraft.storage.archive.locations import location_of
from redraft.storage.archive.writer import ArchiveWriter
from redraft.storage.snapshot.store import SnapshotStore
from redraft.storage.snapshot.worker import Worker
from redraft.storage.stores.file_allowance import OPEN_FILES
from redraft.storage.stores.registry import opener
from redraft.storage.wal.file_system import OsFileSystem
from redraft.storage.wal.options import WalOptions
from redraft.storage.wal.write_ahead_log import WriteAheadLog

if TYPE_CHECKING:
    from redraft.cli.serve.supervision import Supervision
    from redraft.server.monitoring.http_port import HttpPort

CLOSE_S = 10.0
"""How long a node that has failed may take to close its files."""

log = logging.getLogger("redraft.node")


async def serve(
    config: Config,
    stop: trio.Event,
    security: Security | None = None,
    supervision: Supervision | None = None,
    serving: Callable[[], None] = lambda: None,
) -> None:
    """Run a node until `stop` is set, then transfer the leadership of its groups and close it.

    `serving` is called when clients can connect.  Raises a RedraftError, or an exception group of them, if
    the node can't start or continue.
    """
    security = security or Security(config)
    trio.socket.set_custom_hostname_resolver(Resolver())
    while True:
        rejoining = Rejoining(config)
        try:
            return await _serve_as_one_node(config, stop, security, supervision, serving, rejoining)
        except Exception as error:
            if stop.is_set() or not rejoining.retire_after(error):
                raise
        if supervision is not None:
            raise RetiredError("This process joins as a new node.")
        security.forget_watchers()
        gc.unfreeze()  # Let the collector free the previous node's data.


async def _serve_as_one_node(
    config: Config,
    stop: trio.Event,
    security: Security,
    supervision: Supervision | None,
    serving: Callable[[], None],
    rejoining: Rejoining,
) -> None:
    with (
        rejoining.open_directory() as directory,
        # Create the log before joining, so that a member always has a log, whenever it crashes.
        closing(_open_log(config, directory)) as node_log,
        ExitStack() as after_worker,
        closing(Worker()) as worker,
        closing(ReadThreads()) as readers,
        closing(Reactor()) as reactor,
        closing(ProcessHeap()) as heap,
    ):
        if config.container and not config.process:
            directory.save_flags(dict(config.flags) | ({"config": str(config.file)} if config.file else {}))
        shared_password = supervision.assignment.password if supervision else ""
        access = Access(config, directory, shared_password)
        bootstrap = _bootstrap(config, directory, access)
        peers = Peers(
            reactor,
            bootstrap,
            secret=config.cluster_secret.encode(),
            queue_bytes_max=config.peer_queue_bytes_max,
            tls_ports=config.tls_ports,
            passwords=access.passwords,
        )
        security.watch(partial(peers.secure, security))
        async with background_tasks() as nursery:
            await nursery.start(peers.listen, config.peer_host, config.peer_port)
            http = await _open_http_port(nursery, config, security, reactor, directory)
            load = partial(_load_backup, config, directory, access.users, heap)
            cluster = await _form_or_join(bootstrap, peers, config, stop, load)
            if cluster is not None:
                _settle_load(config, directory, bootstrap, node_log)
                check = await _check_cluster(
                    nursery, bootstrap, peers, (supervision.machine_config if supervision else None) or config
                )
                if http is not None:
                    http.has_cluster = True
                delete_former_nodes(
                    directory.path, directory.identity.cluster_id, bootstrap.known_members.topology
                )
                await _convert_engines(config, directory, stop)
            if cluster is not None and not stop.is_set():
                with explaining_errors(directory.path):
                    changed = record_settings(config, directory, bootstrap.known_members.topology)
                store = _open_snapshots(directory, worker)
                storage = _replica_storage(config, directory.engine_path, worker)
                after_worker.callback(storage.close)
                password = directory.new_local_password(shared_password)
                crash_marker = CrashMarkerFile(directory, first_start=bootstrap.first_start)
                after_worker.callback(crash_marker.close)
                node = _node(
                    config,
                    cluster,
                    bootstrap,
                    directory,
                    node_log,
                    store,
                    storage,
                    access.settings(bootstrap.known_members.topology, password),
                    readers,
                    crash_marker,
                )
                reactor.register(readers.fileno(), lambda _mask: readers.take_done(), select.EPOLLIN)
                node.memory.attach(
                    system_memory, heap, log_cache=node_log.entry_cache, block_cache=_block_cache(config)
                )
                node.health.is_in_wrong_cluster = check.is_in_wrong_cluster
                node.file_check.probes = partial(_file_probes, directory, node_log, store, storage)
                bootstrap.submit_save = node.submit_save
                check_passwords = PasswordCheck(node.users, bootstrap, reactor.wake)
                peers.admit = JoinHandler(
                    node.requests.submit, bootstrap, peers, check_passwords, reactor.wake
                )
                if changed:
                    node.context.scheduler.spawn(store_changed, node, config, directory, changed)
                if config.auto_join:
                    nursery.start_soon(rejoining.watch, node, reactor.wake)
                with closing(node):
                    driver = Driver(node, reactor, node_log, worker, failed=_end_soon)
                    async with _archiving(node, reactor):
                        await _run(
                            node, driver, reactor, peers, security, stop, node_log, http, supervision, serving
                        )
                    _record_size(node, directory)


def _record_size(node: Node, directory: DataDirectory) -> None:
    """Tell a start with another engine how much it must convert, which checkpoints don't show in full."""
    if not node.health.sickness:
        with suppress(OSError):
            directory.update(stored_bytes=sum(each.stored_bytes for each in node.replicas.values()))


@asynccontextmanager
async def _archiving(node: Node, reactor: Reactor) -> AsyncIterator[None]:
    """Archive the log during the block, and its last entries afterward unless the node has failed."""
    config = node.context.config
    if not config.archive_dir:
        yield
        return
    archive, keys = location_of(str(config.archive_dir)), Keys(config.archive_recipients)
    writer = ArchiveWriter(archive, node.topology.cluster.cluster_id, node.context.node_id, keys)
    async with background_tasks() as nursery:
        nursery.start_soon(node.archiver.ship, writer, reactor.wake, node.gateways.keys())
        yield
        await node.archiver.finish()


async def _open_http_port(
    nursery: trio.Nursery, config: Config, security: Security, reactor: Reactor, directory: DataDirectory
) -> HttpPort | None:
    if not (config.http_port or config.https_port):
        return None
    from redraft.server.monitoring.http_port import HttpPort  # noqa: PLC0415 - other nodes start sooner without it

    is_first = (
        not (config.process or config.machine) and directory.identity.stage != BootstrapStage.FORMED.value
    )
    http = HttpPort(config, security, reactor, waits=bool(config.processes) and not is_first)
    await nursery.start(http.serve)
    return http


def _end_soon(error: Exception | str) -> None:
    """Force the process to exit after CLOSE_S, in case its threads are stuck on an unresponsive disk."""

    def end() -> None:
        log.error("closing the node's files is taking too long, so it exits without waiting: %s", error)
        logging.shutdown()
        os._exit(1)

    timer = threading.Timer(CLOSE_S, end)
    timer.daemon = True
    timer.start()


def _log_access(front: FrontEnd, node: Node) -> None:
    if node.users.lacks_first_users:
        log.info("logins are rejected until a node has stored the users of its requirepass or aclfile")
    elif front.logins.needs_password:
        log.info("clients need a password")
    elif front.logins.is_protected and front.config.container and not front.config.listen.is_loopback:
        log.warning(
            "protected mode: no password is set, so this container rejects clients on the network. Set "
            "REDRAFT_REQUIREPASS, or REDRAFT_PROTECTED_MODE=no if only trusted clients can reach it"
        )
    elif front.logins.is_protected:
        log.info("protected mode: no password is set, so only clients on this machine are served")
    else:
        log.warning(
            "no password is set: anyone who can reach the client ports is logged in as the default user. "
            "docs/operating/security.md shows how to set one without downtime"
        )


def _bootstrap(config: Config, directory: DataDirectory, access: Access) -> Bootstrap:
    # A restored cluster has a group for each node, so that each node loads only its share.
    restores, groups = config.restore_from is not None, config.groups
    if restores and not config.groups_given:
        groups = max(groups, min(len(config.cluster), config.controller_groups_max or GROUPS_MAX))
    return Bootstrap(
        directory,
        own=config.own_address,
        primary_port=config.primary_port,
        replica_port=config.replica_port,
        cluster=config.cluster,
        groups=groups,
        replication_factor=config.replication_factor,
        groups_given=config.groups_given,
        gathers=config.starts_gathered,
        joins=config.join is not None,
        auto_join=config.auto_join,
        has_users=access.has_users,
        users_fingerprint=access.fingerprint if config.cluster_secret else "",
        founding_secret="" if config.cluster_secret else access.fingerprint,
        restores=restores,
        previous=config.previous_address,
        machine=config.machine,
        locality=config.locality,
        process=config.process,
        timing=config.timing,
    )


def _open_log(config: Config, directory: DataDirectory) -> WriteAheadLog:
    """Recover the write-ahead log.  A member with no log has lost its disk, and must not vote again."""
    path = directory.log_path
    if directory.identity.stage != BootstrapStage.NEW.value and not WriteAheadLog.exists(path):
        advice = f"empty {directory.path} with `redraft rebuild --offline`, and add a new node with --join"
        # Don't suggest emptying process 0's directory, which also contains the other processes' data.
        if config.machine_dir is not None:
            advice = f"run `redraft rebuild` on {directory.path} if other machines have its groups"
        raise DirectoryError(
            f"The log of this node is missing from {path}: restore it, or {advice}. If no other node has "
            "the data, restore a backup."
        )
    options = WalOptions(segment_bytes=config.log_segment_bytes, cache_bytes=config.log_cache_bytes)
    try:
        return WriteAheadLog.open(path, options, mark=directory.log_end_path)
    except CorruptionError as error:
        raise lost_state(directory, str(error), can_go_on=isinstance(error, LogEndLostError)) from error


def _file_probes(
    directory: DataDirectory, node_log: WriteAheadLog, snapshots: SnapshotStore, storage: ReplicaStorage
) -> dict[Path, Probe]:
    files = [directory.path / IDENTITY, *node_log.paths(), *(each.path for each in snapshots.newest.values())]
    probes: dict[Path, Probe] = {path: path.stat for path in files}
    return probes | {path: store.check_files for path, store in storage.stores().items()}


def _open_snapshots(directory: DataDirectory, worker: Worker) -> SnapshotStore:
    path = directory.snapshots_path
    try:
        return SnapshotStore(path, OsFileSystem(), worker)
    except OSError as error:
        raise DirectoryError(
            f"The snapshots in {path} can't be opened: {error.strerror or error}."
        ) from error


async def _form_or_join(
    bootstrap: Bootstrap, peers: Peers, config: Config, stop: trio.Event, load: LoadBackup
) -> InitialCluster | None:
    """Bootstrap a cluster with the other initial nodes, or join one.  Return None if stopped first."""
    async with move_on_when(stop.wait):
        if config.auto_join:
            cluster = await find_cluster(bootstrap, peers, config.join, load)
        elif bootstrap.is_joining and config.join is not None:
            cluster = await join_cluster(bootstrap, peers, config.join)
        else:
            cluster = await form_cluster(bootstrap, peers, load)
        await await_floor(bootstrap, peers, _new_addresses(config))
        return cluster
    return None


async def _load_backup(
    config: Config, directory: DataDirectory, users: Users | None, heap: ProcessHeap, share: Share
) -> str:
    from redraft.cli.serve.founding_backup import load_backup  # noqa: PLC0415 - other nodes start sooner without it

    open_storage = partial(_replica_storage, config, directory.engine_path)
    label = await trio.to_thread.run_sync(load_backup, config, directory, users, open_storage, share)
    heap.trim()
    return label


def _settle_load(
    config: Config, directory: DataDirectory, bootstrap: Bootstrap, node_log: WriteAheadLog
) -> None:
    with explaining_errors(directory.path):
        is_founding = settle_load(directory, bootstrap, node_log)
    if config.restore_from and not (is_founding or config.process):
        label = directory.identity.restored
        log.warning(
            "restore_from is ignored, because this node's cluster already exists%s: a restore needs empty "
            "data directories on all nodes",
            f" and began with the data of {label}" if label else "",
        )


async def _check_cluster(
    nursery: trio.Nursery, bootstrap: Bootstrap, peers: Peers, machine: Config
) -> ClusterCheck:
    """Check the addresses in the machine's settings.  Each of its processes does, so that none serves."""
    configured = [machine.join] if machine.join else machine.cluster
    check = ClusterCheck(bootstrap, peers, () if bootstrap.first_start else configured, machine.dir)
    await check.before_serving()
    nursery.start_soon(check.keep_asking)
    return check


def _node(
    config: Config,
    cluster: InitialCluster,
    bootstrap: Bootstrap,
    directory: DataDirectory,
    node_log: WriteAheadLog,
    store: SnapshotStore,
    storage: ReplicaStorage,
    access: AccessSettings,
    read_threads: ReadThreads,
    crash_marker: CrashMarkerFile,
) -> Node:
    identity = directory.identity
    descriptor = bootstrap.descriptor()
    startup = StartupState(
        cluster.node_id,
        cluster.topology,
        bootstrap.known_members,
        directory,
        (descriptor.primary_port, descriptor.replica_port, descriptor.peer_port),
        config.announced,
        bootstrap.groups_given,
        access,
        config.own_address,
        identity.founding_semantics,
        bool(identity.restored),
    )
    return Node(
        config,
        startup,
        descriptor.incarnation,
        node_log,
        SystemClock(),
        store=store,
        storage=storage,
        rng=random.Random(),
        first_start=bootstrap.first_start,
        read_threads=read_threads,
        crash_marker=crash_marker,
        reserve=directory.reserve_path(SNAPSHOTS if config.engine == "hash" else ENGINE),
    )


def _replica_storage(config: Config, path: Path, worker: Worker) -> ReplicaStorage:
    """Return the storage of the replicas' state for the configured engine."""
    if config.engine == "hash":
        return MemoryStorage()
    use_malloc(True)
    with explaining_errors(path):
        path.mkdir(0o700, exist_ok=True)  # The engines create files that anybody could read.
    OPEN_FILES.plan(
        clients=config.share(config.maxclients), stores=len(list((path / config.engine).glob("*")))
    )
    open_store = opener(config.engine, pause=partial(time.sleep, 0))
    return DiskStorage(path / config.engine, open_store, worker, memory_bytes=config.engine_memory_bytes)


def _block_cache(config: Config) -> SharedCache:
    if config.engine != "rocksdb":
        return NoCache()
    from redraft.storage.stores.rocksdb import BLOCK_CACHE  # noqa: PLC0415 - other engines start sooner without it

    return BLOCK_CACHE


async def _convert_engines(config: Config, directory: DataDirectory, stop: trio.Event) -> None:
    """Convert any data left by a previously configured storage engine into snapshots."""
    with closing(Worker(threaded=False)) as worker:
        store = SnapshotStore(directory.snapshots_path, OsFileSystem(), worker)
        dropped = directory.dropped
        await trio.to_thread.run_sync(
            convert_engines, directory.engine_path, config.engine, store, dropped, stop.is_set
        )


async def _run(
    node: Node,
    driver: Driver,
    reactor: Reactor,
    peers: Peers,
    security: Security,
    stop: trio.Event,
    node_log: WriteAheadLog,
    http: HttpPort | None,
    supervision: Supervision | None,
    serving: Callable[[], None],
) -> None:
    def stop_node() -> None:
        node.announce_stop()  # The reactor serves further commands before this task hears of the event.
        stop.set()

    front = FrontEnd(node.api, reactor, security)
    security.watch(lambda: front.reconfigure(security.applied_to(front.config)))
    front.stop_node = stop_node
    front.load_search = load_in_background
    front.rdb_sync.command = _sync_command(front.config)
    node.reachability.suggest_ips = peers.suggest_ips
    peers.on_tls_ports = front.leaders.set_tls_ports
    driver.add_tick(front.tick)
    driver.clients_are_quiet, front.tick_interval_ms = front.is_quiet, lambda: driver.sleep_ms
    driver.add_tick(lambda: peers.tick(node.liveness.claims_version))
    node.heartbeat.on_claims = peers.tick
    observer = Observer(node, front, node_log)
    if supervision is not None:
        front.machine_settings.keep = supervision.say_changed
        if supervision.assignment.changed is not None:
            take_changes(front, supervision.assignment.changed)
    front.listen(supervision.unix_socket() if supervision else None)
    if http is not None:
        http.watch(observer)
    _log_access(front, node)
    try:
        async with background_tasks() as nursery:
            await nursery.start(_until_removed, node, peers)
            nursery.start_soon(driver.run)
            keep_linked = partial(
                peers.keep_linked, on_up=node.on_link_up, on_down=node.on_link_down, on_message=node.on_frame
            )
            nursery.start_soon(keep_linked, node.context.node_id)
            nursery.start_soon(peers.search, _new_addresses(node.context.config))
            _log_ports(node.context.config)
            # This does nothing in a supervised process, which doesn't inherit NOTIFY_SOCKET.
            notify_systemd("READY=1")
            serving()
            if supervision is not None:
                nursery.start_soon(supervision.attend, node, reactor.wake)
            await stop.wait()
            notify_systemd("STOPPING=1")
            await driver.see_clients_off(front.moving_clients.leave_for_stop)
            if front.blocked_clients.stop_popping(node.context.now_ms()):
                await trio.sleep(LAST_REPORTS_MS / 1000)
            await driver.hand_over()
            if node.context.config.archive_dir:
                await node.archiver.ask_last(reactor.wake, node.gateways.keys())
            if node.health.sickness:
                _end_soon(node.health.sickness)
            else:
                await _save_indexes(front, reactor)
    finally:
        front.close()


async def _save_indexes(front: FrontEnd, reactor: Reactor) -> None:
    """Give a stopping node a limited time to save its search indexes."""
    if (is_over := front.save_indexes())():
        return
    front.close()  # Clients should go to another node now.
    with trio.move_on_after(INDEXES_SAVE_S), reactor.prioritize_tasks():
        while not is_over():
            reactor.wake()
            await trio.sleep(TICK_MS / 1000)


def _sync_command(config: Config) -> list[str]:
    """Return the command line of the child process that answers SYNC.

    The child recognizes its parent by address, which must match that in `redraft.tools.backup.sources`.
    """
    own = config.own_address
    address = Address(own.host, config.primary_port) if config.processes else own
    return [sys.executable, "-P", "-m", "redraft.cli.sync_child", str(config.dir), str(address)]


def _new_addresses(config: Config) -> list[Address]:
    """Return where a node whose address has changed should look for peers, which may have moved too."""
    listed = (*config.cluster, config.join) if config.previous_address is not None else ()
    return [each for each in listed if each is not None and each.client != config.own_address.client]


def _log_ports(config: Config) -> None:
    text = "serving %s on port %d, cluster clients on %d and %d"
    if config.plain_ports:
        log.info(text, "clients", config.port, config.primary_port, config.replica_port)
    if config.tls_port:
        log.info(text, "TLS clients", config.tls_port, config.tls_primary_port, config.tls_replica_port)
    elif not config.plain_ports:
        log.info("serving clients only on the Unix socket %s", config.unixsocket)


async def _until_removed(node: Node, peers: Peers, *, task_status: trio.TaskStatus[None]) -> None:
    """Keep connections to all members; raises RemovedError when this node is not a member any more."""
    removed = trio.Event()

    def changed() -> None:
        if node.topology.removed:
            removed.set()
        else:
            peers.refresh()

    node.topology.changed = changed
    changed()
    task_status.started()
    await removed.wait()
    node_id, directory = node.context.node_id, node.context.config.dir
    if node.context.config.auto_join:
        raise RemovedError(f"Node {node_id} was removed from the cluster. It will rejoin at its next start.")
    raise RemovedError(
        f"Node {node_id} was removed from the cluster: its data directory {directory} can no longer be "
        "used. To add this machine again, run `redraft rebuild --offline`, and start it with --join."
    )
