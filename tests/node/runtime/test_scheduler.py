"""Tasks wait for events and deadlines in a fixed order, and leave nothing behind."""

import gc
import weakref

import pytest

from redraft.node.runtime.periodic import EVERY_TICK, PROMPTLY, Periodic
from redraft.node.runtime.scheduler import Event, Scheduler, current_task, defer, sleep, wait, wait_until


class Manual(Scheduler):
    def __init__(self):
        self.time_ms, self.seen = 0, []
        super().__init__(lambda: self.time_ms)

    def advance(self, ms):
        self.time_ms += ms
        self.tick()

    def note(self, function, *arguments, **options):
        return self.spawn(lambda: self.seen.append(function(*arguments)), **options)


@pytest.fixture
def scheduler():
    return Manual()


def test_an_event_wakes_its_tasks_in_order_and_stays_set(scheduler):
    event = Event()
    for name in "ab":
        scheduler.note(lambda name: name + event.result(), name)
    event.set("!")
    scheduler.note(wait, event)
    assert (scheduler.seen, scheduler.tasks) == (["a!", "b!", True], {})


def test_a_notification_ends_one_wait_and_its_deadline(scheduler):
    event = Event()
    scheduler.note(lambda: (wait(event, 10), wait(event, 50)))
    event.notify()
    scheduler.advance(49)
    assert not scheduler.seen
    scheduler.advance(1)
    assert (scheduler.seen, event.waiters) == ([(True, False)], {})


def test_each_sleep_takes_a_tick_even_if_the_clock_stands_still(scheduler):
    task = scheduler.note(lambda: (sleep(), sleep()))
    scheduler.tick()
    assert (task.has_ended, scheduler.idle) == (False, False)
    scheduler.tick()
    assert (task.has_ended, scheduler.idle) == (True, True)


def test_a_condition_is_checked_until_its_timeout(scheduler):
    for timeout_ms in (10, 30):
        scheduler.note(wait_until, lambda: scheduler.time_ms >= 20, timeout_ms)
    scheduler.advance(10)
    scheduler.advance(10)
    assert scheduler.seen == [False, True]


@pytest.mark.parametrize("way", ["by another task", "by itself", "by its condition", "by the process's end"])
def test_a_cancelled_task_does_not_return_from_its_wait(scheduler, way):
    def run():
        defer(lambda: scheduler.seen.append("deferred"))
        if way == "by itself":
            current_task().cancel()
        wait(event, 10)

    event = Event()
    if way == "by another task":
        scheduler.spawn(lambda: wait(event) and task.cancel())
    task = scheduler.note(run, only_while=lambda: way != "by its condition")
    if has_died := way == "by the process's end":
        scheduler.close()
    event.notify()
    scheduler.advance(10)
    assert (scheduler.seen, scheduler.tasks) == ([] if has_died else ["deferred"], {})


def test_an_exception_reaches_whoever_woke_the_task(scheduler):
    event = Event()
    scheduler.spawn(lambda: 1 / event.result())
    with pytest.raises(ZeroDivisionError):
        event.set(0)


def test_cancelled_timers_do_not_pile_up(scheduler):
    scheduler.call_later(print, 10**6)
    for _ in range(100):
        scheduler.cancel_timer(scheduler.call_later(print, 10**9))
    scheduler.tick()
    assert (len(scheduler._deadlines), scheduler.idle) == (1, True)


def test_a_closed_scheduler_is_freed():
    scheduler = Manual()
    scheduler.note(sleep)
    scheduler.close()
    reference = weakref.ref(scheduler)
    del scheduler
    gc.collect()
    assert reference() is None


def test_a_table_runs_each_row_at_its_period():
    seen = []
    table = Periodic([(40, lambda: seen.append("a")), (EVERY_TICK, lambda: seen.append("b"))])
    for now_ms in (0, 20, 40):
        table.run(now_ms)
    assert "".join(seen) == "abbab"


@pytest.mark.parametrize(("hurries", "times"), [(False, [0, 100, 200]), (True, list(range(0, 220, 20)))])
def test_a_prompt_row_runs_at_every_tick_only_while_its_table_hurries(hurries, times):
    seen = []
    table = Periodic([(PROMPTLY, lambda: seen.append(now_ms))])
    table.hurries = hurries
    for now_ms in range(0, 220, 20):
        table.run(now_ms)
    assert seen == times


def test_stacks_do_not_grow_from_one_generation_of_tasks_to_the_next(scheduler):
    def spawn_next():
        sleep()
        scheduler.spawn(spawn_next)
        wait(None)

    scheduler.spawn(spawn_next)
    for _ in range(1000):
        scheduler.advance(1)
    assert len(scheduler.tasks) == 1001
    scheduler.close()
