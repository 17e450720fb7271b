"""Machine faults: crashed and paused processes, wrong clocks and failing disks.

The faults stay within redraft's fault model.  A disk loses synced data only through corruption or total loss,
and its node then heals or leaves the cluster permanently.  That fault is injected only while every group can
afford to lose a voter.
"""

from __future__ import annotations

import errno
import os
import random
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

from redraft.node.transport.snapshot_messages import SnapshotOffer
from redraft.replica.replica import Replica
from redraft.simulation.faults.administration import Administration
from redraft.simulation.faults.context import FaultContext
from redraft.simulation.faults.damage import damage
from redraft.simulation.world.clock import EPOCH_MS
from redraft.simulation.world.disk import BOUNDLESS, CALLS, FailingCalls, SimulatedFileSystem
from redraft.simulation.world.event_queue import MS
from redraft.simulation.world.machine import Machine, Process
from redraft.simulation.world.node_files import LOG_END, LOG_OPTIONS, RESERVE, SNAPSHOTS, segments_on
from redraft.simulation.world.offline import change_engine
from redraft.storage.wal.durable_mark import read_mark
from redraft.storage.wal.file_system import EXHAUSTED

FULL_BYTES = 8 << 10
"""The most free space that is left on a disk that is made full."""
TAKEN_BYTES = (0, 0, 20 << 10, 80 << 10, 80 << 10)
"""How much of their reserves short disks may lack.  The most is more than a log segment."""
FREEZES_MS = (40, 150, 270, 270, 450)
FROZEN_MS_MAX = 250
"""No freeze begins after this much in all, because a group needs a hundred times as long to make it up."""
CRASH_EFFECTS_MAX = 40
"""The most side effects (file operations, messages and replies) before a scheduled crash happens."""
JOB_EFFECTS_MAX = 12
TRIES = 4
"""How often a disk loss is retried if the cluster can't afford it yet."""
HOUR_MS = 3_600_000.0
JUMPS_MS = (400.0, -400.0, 3000.0, -3000.0, 120_000.0, -120_000.0)
CLOCK_ERRORS_MS = (0.0, 4000.0, -4000.0, HOUR_MS, -HOUR_MS)
"""The errors of the wrong clocks in a run whose other clocks are exact."""
ERRORS = (errno.ENOSPC, errno.EMFILE, errno.EIO, errno.EINVAL, errno.ENOBUFS, errno.ENOMEM)
"""The errno values with which system calls may fail."""
READS = frozenset(("open", "read"))
HANG_PROBABILITY = 0.3
"""The probability that a slow disk stops altogether."""
OTHER_ENGINE_PROBABILITY = 0.2
"""The probability that a node restarts on the other engine, in a run that has both."""
CRAMPED_PROBABILITY = 0.7
"""The probability that a snapshot is offered to a node that lacks the room for it."""
CRAMPED_MS = 500


class MachineFaults:
    """The machine faults.  Each is injected by one method, which also schedules its end."""

    def __init__(self, context: FaultContext, administration: Administration) -> None:
        self._context = context
        self._administration = administration
        self._doomed: set[int] = set()
        """The nodes that lose power soon after their next start."""
        self.kept_down: set[int] = set()
        """The nodes that don't start, even after the faults have ended."""
        self.starts_fail = False
        """Whether processes may also die while they start."""
        self.starts_vary = False
        """Whether a node may restart with another engine, and with other sizes for its log."""

    # ---- processes ----

    def crash(self) -> None:
        """Crash a node by a signal or power cut, either now or before one of its next I/O operations."""
        process = self._context.cluster.machines[self._context.victim()].process
        if process is None:
            return
        process.loses_power = self._context.rng.random() < 0.6
        if process.paused or self._context.rng.random() < 0.2:
            self._context.cluster.kill(process.number, power=process.loses_power)
        else:
            process.effects_until_crash = self._context.rng.randint(1, CRASH_EFFECTS_MAX)

    def crash_twice(self) -> None:
        """Kill a node, preferably in a job of its worker, and cut its power soon after its restart."""
        cluster, rng = self._context.cluster, self._context.rng
        if (process := cluster.machines[self._context.victim()].process) is not None:
            process.loses_power, process.effects_until_crash = False, rng.randint(1, 10 * CRASH_EFFECTS_MAX)
            process.job_effects_until_crash = rng.randint(1, JOB_EFFECTS_MAX)
            self._doomed.add(process.number)

    def blackout(self) -> None:
        """Cut the power of all machines at once."""
        while processes := self._context.cluster.processes:
            self._context.cluster.kill(processes[0].number, power=True)

    def graceful_stop(self) -> None:
        if (process := self._context.cluster.machines[self._context.victim()].process) is not None:
            self.stop_gracefully(process)

    def stop_gracefully(self, process: Process) -> None:
        """Send SIGTERM to a process.  It begins to stop in its next turn."""
        self._context.cluster.trace_event(process.number, "gets SIGTERM")
        process.stop()

    def restart_later(self, process: Process) -> None:
        """Restart a node after it died, or replace its machine if the node has found its disk corrupt."""
        if process.found_corruption:
            self._administration.replace_machine(process.number)
        else:
            self._context.schedule((0, 5, 100, 800), partial(self.start, process.number))

    def start(self, number: int) -> None:
        """Start a node if it is down and its machine is not lost."""
        rng, machine = self._context.rng, self._context.cluster.machines[number]
        if machine.process is not None or machine.retired or number in self.kept_down:
            return
        dies_again = self._context.active and self.starts_fail and rng.random() < 0.1
        effects = rng.randint(1, CRASH_EFFECTS_MAX) if dies_again else 0
        power = rng.random() < 0.5
        if self._context.active and number in self._doomed:
            self._doomed.remove(number)
            effects, power = rng.randint(1, 4 * CRASH_EFFECTS_MAX), True
        if self.starts_vary:
            self._vary(machine)
        self._context.cluster.start(number, effects_until_crash=effects, power=power)

    def _vary(self, machine: Machine) -> None:
        cluster, rng = self._context.cluster, self._context.rng
        machine.log_options = replace(
            LOG_OPTIONS,
            segment_bytes=rng.choice((32, 64)) << 10,
            first_segment_bytes=16 << 10,
            cache_bytes=rng.choice((0, 2, 16)) << 10,
        )
        may_change = cluster.disk_engines and machine.files.works and not machine.corrupted
        if may_change and rng.random() < OTHER_ENGINE_PROBABILITY:
            cluster.trace_event(machine.number, "changes its engine")
            change_engine(machine)

    def pause(self) -> None:
        """Pause a process (SIGSTOP, a slow or suspended machine) while time continues."""
        process = self._context.cluster.machines[self._context.victim()].process
        if process is None or process.paused:
            return
        if self._context.rng.random() < 0.5:  # Pause right after sending pings, so the replies are late.
            process.run_in_turn(partial(self._ping_and_pause, process))
        else:
            self.pause_process(process)

    def _ping_and_pause(self, process: Process) -> None:
        if self._context.active and not process.paused:
            process.node.heartbeat.open_round()
            self.pause_process(process)

    def pause_process(self, process: Process) -> None:
        process.paused = process.main_thread.stopped = True
        self._context.cluster.trace_event(process.number, "is paused")
        led = [
            group.group_id
            for group in self._context.cluster.map.groups
            if process.node.leaders.leads(group.group_id)
        ]
        retries = self._context.rng.choice((0, 0, 50))
        self._context.schedule((30, 150, 350, 500), partial(self._resume, process, led, retries))

    def _resume(self, process: Process, led: list[int], retries: int) -> None:
        """Resume a paused process once another node leads one of its groups, or when `retries` run out."""
        if not (process.alive and process.paused):
            return
        taken = any(self._context.cluster.leader(group) not in (0, process.number) for group in led)
        if led and not taken and retries:
            self._context.cluster.events.after(20 * MS, partial(self._resume, process, led, retries - 1))
            return
        self._context.probe(process.number)  # This read is waiting when the process resumes.
        self._context.cluster.events.after(
            self._context.rng.choice((1, 5, 30)) * MS, partial(self._resume_now, process)
        )

    def _resume_now(self, process: Process) -> None:
        if process.alive and process.paused:
            self._context.cluster.trace_event(process.number, "resumes")
            process.resume()

    # ---- clocks ----

    def clock_step(self) -> None:
        """Step a random machine's wall clock to the correct time, or to up to an hour off."""
        number, rng = self._context.any_machine(), self._context.rng
        offset_ms = rng.choice((0.0, rng.uniform(-1000, 1000), HOUR_MS, -HOUR_MS))
        if (wrong := self._context.cluster.wrong_clocks) is not None:
            if not wrong:
                return
            number, offset_ms = rng.choice(sorted(wrong)), rng.choice(CLOCK_ERRORS_MS)
            offset_ms += self._context.cluster.jumped_ms
        self._context.cluster.trace_event(number, f"wall clock is off by {offset_ms:.0f} ms")
        self._context.cluster.machines[number].clock.offset_ms = offset_ms

    def jump_all_clocks(self, by_ms: float) -> None:
        """Step all wall clocks together, as a correction of the time service does."""
        cluster = self._context.cluster
        cluster.trace_event(0, f"all wall clocks jump by {by_ms:.0f} ms")
        cluster.clock_jumps, cluster.jumped_ms = cluster.clock_jumps + 1, cluster.jumped_ms + by_ms
        for machine in cluster.machines.values():
            machine.clock.offset_ms += by_ms

    def can_record_jump(self) -> bool:
        """Return whether all nodes would record a jump of the clocks."""
        cluster = self._context.cluster
        return cluster.is_ready() and all(
            each.node.context.cluster_time.records_steps for each in cluster.processes
        )

    def keep_clocks_jumping(self, rng: random.Random) -> None:
        """Let all wall clocks jump now and then, until the faults end."""

        def jump() -> None:
            if self._context.active:
                if self.can_record_jump():
                    self.jump_all_clocks(rng.choice(JUMPS_MS))
                self.keep_clocks_jumping(rng)

        self._context.cluster.events.after(rng.randrange(rng.choice((500, 3000)) * MS), jump)

    def freeze(self, process: Process, duration_ms: int) -> None:
        """Stop a virtual machine together with its monotonic clock.  Its wall clock is corrected at once."""
        cluster, clock = self._context.cluster, process.machine.clock
        since_ms = clock.now_ms()

        def thaw() -> None:
            if process.alive and process.paused:
                cluster.frozen_ms += clock.now_ms() - since_ms
                clock.go_back_to(since_ms)
                self._resume_now(process)

        process.paused = process.main_thread.stopped = True
        cluster.trace_event(process.number, "is frozen")
        cluster.events.after(duration_ms * MS, thaw)

    def keep_freezing(self, rng: random.Random) -> None:
        """Freeze a machine now and then, until the faults end."""
        context, duration_ms = self._context, rng.choice(FREEZES_MS)

        def freeze() -> None:
            if context.active and context.cluster.frozen_ms < FROZEN_MS_MAX:
                process = context.cluster.machines[context.victim()].process
                if process is not None and not process.is_away:
                    self.freeze(process, duration_ms)
                    context.schedule((duration_ms - 5,), partial(context.probe, process.number))
                context.schedule((duration_ms,), partial(self.keep_freezing, rng))

        context.cluster.events.after(rng.randrange(500 * MS), freeze)

    def skew_groups(self) -> None:
        """Put the clock of one group ahead of the others."""
        cluster, rng = self._context.cluster, self._context.rng
        replicas = [each for process in cluster.processes for each in process.node.replicas.values()]
        if leaders := [each for each in replicas if each.can_propose]:
            self.advance_group_clock(rng.choice(leaders), rng.choice((30, 300, 3000)))

    def advance_group_clock(self, leader: Replica, by_ms: int) -> None:
        """Advance a group's clock, as a leader would whose steady time is ahead."""
        assert leader.clock is not None
        cluster = self._context.cluster
        cluster.trace_event(0, f"the clock of group {leader.group.group_id} is ahead by {by_ms} ms")
        leader.clock.advance_to(int(EPOCH_MS) + cluster.events.now_us // MS + by_ms)

    def drift(self) -> None:
        """Change the rate of a monotonic clock."""
        self._context.cluster.machines[self._context.any_machine()].clock.drift(
            self._context.rng.uniform(1 - self._context.cluster.drift, 1 + self._context.cluster.drift)
        )

    # ---- disks ----

    def disk_full(self, number: int = 0, durations_ms: Sequence[int] = (100, 500, 1500)) -> None:
        """Fill a disk for a while."""
        number = number or self._context.victim()
        files = self._context.cluster.machines[number].files
        self._context.cluster.trace_event(number, "disk is full")
        files.capacity = files.used + self._context.rng.randrange(FULL_BYTES)

        def end() -> None:
            self._context.cluster.trace_event(number, "disk has space again")
            files.capacity = BOUNDLESS

        self._context.schedule(durations_ms, end)

    def run_short(self, numbers: Sequence[int], taken_bytes: int, duration_ms: int) -> None:
        """Leave nodes only their reserves, less what another program has taken while they restarted."""
        for number in numbers:
            files = self._context.cluster.machines[number].files
            if taken_bytes and (held := files.content(str(RESERVE))):
                files.overwrite(str(RESERVE), held[taken_bytes:])
            self.disk_full(number, (duration_ms,))

    def keep_disks_short(self, rng: random.Random, meanwhile: Callable[[], None]) -> None:
        """Let most or all disks run short now and then, and call `meanwhile` a few times in each spell."""
        context, duration_ms = self._context, rng.choice((100, 200, 500))

        def run_short() -> None:
            if context.active:
                numbers = [each.number for each in context.cluster.usable_machines]
                count = max(1, len(numbers) - rng.choice((0, 0, 1)))
                self.run_short(rng.sample(numbers, count), rng.choice(TAKEN_BYTES), duration_ms)
                for delay_ms in (20, 40, 60, 80):
                    context.schedule((delay_ms,), meanwhile)
                context.schedule((duration_ms,), partial(self.keep_disks_short, rng, meanwhile))

        context.cluster.events.after(rng.randrange(500 * MS), run_short)

    def cramp_receiver(self, _sender: int, number: int, _group: int, message: object) -> None:
        """Watch a message, and now and then leave too little room beside the stores for a snapshot."""
        if type(message) is not SnapshotOffer or not self._context.active:
            return
        cluster = self._context.cluster
        files, rng = cluster.machines[number].files, random.Random(cluster.events.now_us)
        if files.store_quota == BOUNDLESS and rng.random() < CRAMPED_PROBABILITY:
            files.store_quota = files.store_bytes + int(message.size * rng.choice((0.5, 0.9, 1.0)))
            cluster.trace_event(number, f"has room for {files.store_quota} bytes of stores")
            cluster.events.after(CRAMPED_MS * MS, partial(setattr, files, "store_quota", BOUNDLESS))

    def failed_sync(self) -> None:
        """Make an upcoming sync fail.  The node must exit, and must distrust the page cache on restart."""
        self._context.cluster.machines[
            self._context.victim()
        ].files.sync_fails_in = self._context.rng.randint(1, 6)

    def failing_calls(self) -> None:
        """Make some file system calls fail for a while, either persistently or intermittently."""
        number, rng = self._context.victim(), self._context.rng
        files = self._context.cluster.machines[number].files
        names = set(rng.choice((CALLS, rng.sample(CALLS, 1), rng.sample(CALLS, 3))))
        error = rng.choice(ERRORS)
        if error not in EXHAUSTED and names & READS:  # The node may conclude that its disk is corrupt.
            if self._administration.reserve_loss(number):
                self._context.cluster.machines[number].corrupted = True
            else:
                names -= READS
        files.failing = failing = FailingCalls(frozenset(names), error, rng.choice((1.0, 0.3, 0.03)))
        which = "all calls" if len(names) == len(CALLS) else ", ".join(sorted(names))
        self._context.cluster.trace_event(number, f"failing: {which}: {os.strerror(error)}")
        # Snapshots are read only at startup, and metadata is written only on topology changes.  Both are too
        # rare to be hit by chance, so trigger them.
        occasion = rng.choice(("none", "restart", "change"))
        if occasion == "change":
            self._administration.move()
        elif occasion == "restart" and self._context.cluster.machines[number].process is not None:
            self._context.cluster.machines[number].load_fails = error in EXHAUSTED
            self._context.cluster.kill(number, power=False)

        def end() -> None:
            if files.failing is failing:
                self._context.cluster.trace_event(number, "system calls succeed again")
                files.failing = None

        self._context.schedule((30, 200, 800), end)

    def corrupt_disk(self, tries: int = TRIES) -> None:
        """Flip one synced bit in an older log segment, a snapshot or a store file."""
        number, rng = self._context.victim(), self._context.rng
        machine = self._context.cluster.machines[number]
        paths = segments_on(machine.files)[:-2] + state_files(machine)
        if not paths or not self._administration.reserve_loss(number):
            self._try_again(self.corrupt_disk, tries)
            return
        path = rng.choice(paths)
        if not (size := machine.files.size_of(path)):  # The node has only just created it.
            return
        offset = rng.randrange(size)
        if machine.files.is_synced(path, offset):
            self._context.cluster.trace_event(number, f"a bit of {path} flips at offset {offset}")
            machine.corrupted = True
            machine.files.flip_bit(path, offset, rng.randrange(8))

    def damage_files(self) -> None:
        """Copy a node's disk.  Later, kill the node and damage its log, its mark, a snapshot or a store."""
        machine = self._context.cluster.machines[self._context.victim()]
        older = machine.files.copy(self._context.rng)
        self._context.schedule((5, 50, 300), partial(self._damage, machine, older, TRIES))

    def _damage(self, machine: Machine, older: SimulatedFileSystem, tries: int) -> None:
        cluster, rng, files, process = (
            self._context.cluster,
            self._context.rng,
            machine.files,
            machine.process,
        )
        if not (self._context.active and files.works) or process is None:
            return
        mark = read_mark(files, LOG_END)
        if mark is None or mark.sequence < process.log.progress()[0]:
            return  # A write of the mark has failed, and a loss after the mark can't be noticed.
        path = rng.choice(rng.choice((segments_on(files), [], *[state_files(machine)] * 4)) or [str(LOG_END)])
        if path != str(LOG_END):  # Damage to the mark alone must be harmless.
            if not (machine.corrupted or self._administration.reserve_loss(machine.number)):
                self._try_again(partial(self._damage, machine, older), tries)
                return
            machine.corrupted = True
        elif machine.corrupted:
            return
        cluster.kill(machine.number, power=False)
        files.overwrite(str(LOG_END), mark.encode())  # The kernel has written it back by now.
        cluster.trace_event(machine.number, damage(files, older, path, rng))

    def damage_parent(self) -> None:
        """Kill a node, and damage a snapshot on which the first state of a split-off group still depends."""
        cluster = self._context.cluster
        for process in cluster.processes:
            machine, snapshots = process.machine, process.node.snapshots._store.newest
            lenders = [each for each in snapshots if process.node.hosted.lends(each)]
            if lenders and machine.files.works and self._administration.reserve_loss(process.number):
                machine.corrupted, path = True, str(snapshots[lenders[0]].path)
                cluster.kill(process.number, power=False)
                cluster.trace_event(process.number, f"a bit of {path} flips")
                machine.files.flip_bit(path, machine.files.size_of(path) // 2, 0)

    def lose_disk(self, tries: int = TRIES) -> None:
        """Lose a disk with all its data."""
        number = self._context.victim()
        if self._administration.reserve_loss(number):
            self._administration.replace_machine(number)
        else:
            self._try_again(self.lose_disk, tries)

    def _try_again(self, kind: Callable[[int], None], tries: int) -> None:
        """Retry a disk fault later, because the cluster can't afford to lose the disk now."""
        if tries and self._context.active:
            self._context.schedule((10, 50, 200), partial(kind, tries - 1))

    def slow_disk(self) -> None:
        """Make syncs slow for a while, or make them hang."""
        number = self._context.victim()
        machine = self._context.cluster.machines[number]
        machine.disk_hangs = self._context.rng.random() < HANG_PROBABILITY
        self._context.cluster.trace_event(number, "disk hangs" if machine.disk_hangs else "disk is slow")
        machine.sync_latency_us = self._context.rng.choice(((5 * MS, 20 * MS), (50 * MS, 300 * MS)))

        def end() -> None:
            machine.sync_latency_us, machine.disk_hangs = (50, 1000), False

        self._context.schedule((1000, 6000) if machine.disk_hangs else (200, 1000), end)


def state_files(machine: Machine) -> list[str]:
    """Return the files of a machine's snapshots and stores."""
    files = machine.files
    snapshots = [path for path in files.paths() if path.startswith(f"{SNAPSHOTS}/")]
    return snapshots + [name for name in files.walk().values() if name and files.size_of(name)]
