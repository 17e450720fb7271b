"""The rules of the supervisor, with processes that only speak its protocol."""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import msgspec
import pytest
import trio
from click.testing import CliRunner

from redraft.base.configuration.config import Config
from redraft.base.errors import ConfigError, DirectoryError, RedraftError, RemovedError
from redraft.cli.admin.recover import recover_command
from redraft.cli.serve import supervisor, wiring
from redraft.cli.serve.supervision import Assignment, Supervision
from redraft.node.startup.data_directory import DataDirectory
from redraft.node.startup.machine_directory import (
    MachineDirectory,
    check_alone,
    check_one_cluster,
    process_directories,
)
from redraft.node.transport.listening import bind_all, reserve_port
from tests.rules import checks, cluster_rules
from tests.support.cluster.ports import HOST, free_ports

COMMAND = [sys.executable, "-IS", str(Path(__file__).with_name("fake_process.py"))]


class Machine:
    """A directory, and what its processes did in the last run."""

    def __init__(self, path: Path) -> None:
        self.path = path

    @property
    def events(self) -> list[str]:
        return self.path.with_suffix(".events").read_text().splitlines()

    @property
    def folders(self) -> list[str]:
        return sorted(each.name for each in self.path.glob("processes/*"))

    def run(self, count: int, until: Callable[[], object] = lambda: False, **scripts: str) -> int:
        """Run until it ends or the condition holds; `p1="die fail"` is the script of process 1."""
        self.path.with_suffix(".events").write_text("")
        for name, script in scripts.items():
            self.path.with_suffix(f".script-{name[1:]}").write_text(script)
        numbers = sorted({*range(count), *process_directories(self.path)})
        with closing(MachineDirectory(self.path)) as directory:
            assignment = Assignment({"dir": str(self.path)}, None, "password")
            running = supervisor.Supervisor(count, numbers, directory, assignment, COMMAND)
            running.on_ready = lambda: None

            async def stop_when_true() -> None:
                with trio.fail_after(60):
                    while not until():  # noqa: ASYNC110 - other processes write the files
                        await trio.sleep(0.005)
                running.stop("the test is over")

            async def main() -> int | RedraftError:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(stop_when_true)
                    try:
                        return await running.run()
                    except RedraftError as error:
                        return error
                    finally:
                        nursery.cancel_scope.cancel()

            if isinstance(result := trio.run(main), RedraftError):
                raise result
            return result

    def serves(self, count: int) -> Callable[[], bool]:
        return lambda: sum(each.endswith("serves") for each in self.events) >= count


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    """A machine that has run with three processes."""
    monkeypatch.setattr(supervisor, "RESTART_FIRST_S", 0.001)
    made = Machine(tmp_path / "data")
    assert made.run(3, made.serves(3)) == 0
    return made


def test_new_processes_join_through_one_that_serves(machine: Machine) -> None:
    """Only process 0 founds a cluster, and all are asked to stop."""
    assert machine.events[:2] == ["0 starts", "0 serves"]
    assert {"1 joins through 0", "2 joins through 0", "0 stop", "1 stop", "2 stop"} <= set(machine.events)


@checks(cluster_rules.ONE_CLUSTER_PER_MACHINE)
def test_a_rebuilt_first_process_founds_no_second_cluster(machine: Machine) -> None:
    """It joins through another process."""
    (machine.path / "identity").unlink()
    machine.run(3, machine.serves(3))
    assert next(each for each in machine.events if each[0] == "0").startswith("0 joins through")


def test_a_process_is_started_again_after_longer_and_longer_pauses(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whether it was killed, was sent SIGTERM, or could not start; the others go on."""
    logged: list[str] = []
    monkeypatch.setattr(supervisor.log, "error", lambda text, *values: logged.append(text % values))
    assert machine.run(3, machine.serves(5), p1="die signalled fail") == 0
    assert logged == [
        "process 1 has exited (killed by SIGKILL) and will restart in 0.001 s",
        "process 1 has exited (exit code 0) and will restart in 0.002 s",
        "process 1 has exited (exit code 1) and will restart in 0.004 s: Its log is damaged.",
    ]
    assert machine.events.count("0 starts") == 1


@pytest.mark.slow
def test_a_hung_process_is_restarted_but_not_one_that_computes_or_starts(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Process 2 is silent for as long as it takes to kill process 1 twice, and process 3 never serves."""
    monkeypatch.setattr(supervisor, "CHECK_S", 0.01)
    monkeypatch.setattr("redraft.cli.serve.watchdog.BUSY_CHECKS_MAX", 10**6)

    def has_recovered() -> bool:
        if machine.events.count("1 serves") < 3:
            return False
        machine.path.with_suffix(".computed").touch()
        return True

    assert machine.run(4, has_recovered, p1="freeze deadlock", p2="compute", p3="wait") == 0
    assert [machine.events.count(f"{number} serves") for number in range(4)] == [1, 3, 1, 0]


def test_shutdown_at_one_process_stops_the_machine(machine: Machine) -> None:
    """It ends by itself, with exit code 0."""
    assert machine.run(3, p2="shutdown") == 0
    assert {"0 stop", "1 stop"} <= set(machine.events)


def test_a_machine_ends_with_the_reason_if_no_process_can_start(machine: Machine) -> None:
    """New processes that wait for those don't keep it running."""
    with pytest.raises(RedraftError, match=r"Process 0 can't start\. Its log is damaged\."):
        machine.run(4, p0="fail " * 30, p1="fail " * 30, p2="removed")


def test_a_machine_ends_like_a_removed_node_if_all_processes_are_removed(machine: Machine) -> None:
    """Their directories stay, so that they don't join again at the next start."""
    with pytest.raises(RemovedError):
        machine.run(4, p0="removed", p1="removed", p2="removed")
    assert machine.folders == ["1", "2"]


def test_a_process_that_waits_to_join_is_stopped_without_its_sponsor(machine: Machine) -> None:
    """That one turns out to be removed, so the machine ends."""
    machine.run(1, lambda: not machine.folders)
    with pytest.raises(RemovedError):
        machine.run(2, p0="late", p1="wait wait")
    assert "1 serves" not in machine.events


def test_a_file_that_only_one_process_could_read_is_refused(tmp_path: Path) -> None:
    """A process would wait for ever for a pipe."""
    os.mkfifo(tmp_path / "password")
    config = Config(processes=2, dir=tmp_path / "data", requirepass_file=tmp_path / "password")
    with pytest.raises(ConfigError, match="must be a regular file"):
        supervisor.supervise(config, {}, stop_with_stdin=False)


def test_surplus_processes_stay_until_the_others_serve(machine: Machine) -> None:
    """Their replicas would have nowhere to go."""
    machine.run(2, machine.serves(2), p1="wait")
    assert "2 leave" not in machine.events
    assert machine.folders == ["1", "2"]


@checks(cluster_rules.SURPLUS_PROCESS_RUNS_UNTIL_REMOVED)
def test_a_directory_goes_only_after_the_removal_of_its_process(machine: Machine) -> None:
    """Until then a node can't start alone there."""
    machine.run(
        1,
        lambda: "2 leave" in machine.events and "2" in machine.folders and "1" not in machine.folders,
        p2="stay",
    )
    assert machine.folders == ["2", "2.leaving"]
    with pytest.raises(DirectoryError, match="start it with --processes 3"):
        check_alone(machine.path)
    machine.run(1, lambda: not machine.folders)
    check_alone(machine.path)


def test_a_removal_that_has_begun_is_finished_and_a_new_process_follows(machine: Machine) -> None:
    """The machine is stopped while it shrinks, and started with its former number."""
    machine.run(2, lambda: "2 leave" in machine.events, p2="stay")
    machine.run(3, machine.serves(4))
    own = [each.split()[1] for each in machine.events if each[0] == "2"]
    assert own == ["starts", "serves", "leave", "joins", "serves", "stop"]
    assert machine.folders == ["1", "2"]


def test_a_deletion_that_was_cut_short_is_finished(machine: Machine) -> None:
    """Its mark must not make the next process of that number leave."""
    (machine.path / "processes/2.leaving").touch()
    (machine.path / "processes/2").rename(machine.path / "processes/2.removed")
    with closing(MachineDirectory(machine.path)), pytest.raises(DirectoryError, match="in use"):
        MachineDirectory(machine.path)
    assert machine.folders == ["1"]


def test_surplus_processes_stay_if_no_other_does(machine: Machine) -> None:
    """Process 0 was removed: the cluster would lose the machine, and a replica of each group."""
    machine.run(1, machine.serves(4), p0="removed", p1="die die")
    assert not [each for each in machine.events if each.endswith("leave")]
    assert machine.folders == ["1", "2"]


def test_a_process_on_another_disk_leaves(machine: Machine) -> None:
    """Its link goes, and does not keep the machine from starting."""
    (machine.path / "processes/2").rename(disk := machine.path.with_name("disk"))
    (machine.path / "processes/2").symlink_to(disk)
    (machine.path / "processes/7.removed").symlink_to(disk)
    machine.run(2, lambda: machine.folders == ["1"])
    assert (disk / "identity").exists()


def test_processes_of_different_clusters_do_not_start_together(machine: Machine) -> None:
    """A client would get either cluster's data.  A process without a cluster is no obstacle."""

    def enter(number: int, cluster_id: str) -> None:
        with closing(DataDirectory.open(process_directories(machine.path)[number])) as directory:
            directory.save(msgspec.structs.replace(directory.identity, cluster_id=cluster_id))

    enter(0, "old")
    enter(1, "old")
    check_one_cluster(machine.path)
    enter(0, "new")
    with pytest.raises(DirectoryError, match=r"different clusters .* to new, .*processes/1 to old"):
        check_one_cluster(machine.path)


def test_one_process_is_not_recovered_alone(machine: Machine) -> None:
    """It would become a second cluster, without the groups of the others."""
    (machine.path / "lock").touch()
    result = CliRunner().invoke(recover_command, ["--dir", str(machine.path / "processes/1"), "--yes"])
    assert str(result.exception).endswith(f"recovered together: use --dir {machine.path}.")


def test_nobody_is_told_to_empty_a_machines_directory(machine: Machine) -> None:
    """Process 0 has lost its log, and the others have their data below its directory."""
    config = Config(processes=3, dir=machine.path, machine_dir=machine.path)
    with (
        closing(DataDirectory.open(machine.path)) as directory,
        pytest.raises(DirectoryError, match="restore it, or run `redraft rebuild`"),
    ):
        wiring._open_log(config, directory)


def test_a_misspelt_flag_does_not_wait_for_the_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    """`--process 4` for `--processes 4`."""
    with monkeypatch.context() as patch:
        patch.setattr(os, "isatty", lambda _descriptor: True)
        patch.setattr(os, "read", lambda *_: pytest.fail("it waits for input"))
        with pytest.raises(ConfigError, match="did you mean --processes"):
            Supervision(4)


def test_systemd_hears_when_the_machine_is_ready_and_when_it_stops(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Ready is when all members serve."""
    heard = []
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(path := str(machine.path.with_name("notify")))
        manager.setblocking(False)
        monkeypatch.setenv("NOTIFY_SOCKET", path)

        def hears(wanted: bytes) -> bool:
            try:
                while wanted not in heard:
                    heard.append(manager.recv(100))
            except BlockingIOError:
                return False
            return True

        machine.run(3, lambda: hears(b"READY=1"))
        assert hears(b"STOPPING=1")
    assert heard[heard.index(b"READY=1") + 1] == b"STATUS=3 of 3 processes serve"


def test_a_reserved_port_is_for_the_processes_alone() -> None:
    """Another server is refused even while no process listens."""
    (port,) = free_ports(1)
    (reserved,) = reserve_port(HOST, port)
    with reserved:
        for bind in (bind_all, reserve_port):
            with pytest.raises(OSError, match="in use"):
                bind(HOST, port)
        with bind_all(HOST, port, shared=True)[0] as first, bind_all(HOST, port, shared=True)[0] as second:
            first.listen()
            second.listen()
