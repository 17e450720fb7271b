"""Celery, with the server as its broker and for results."""

from celery import Celery

from benchmarks.jobs.pipes import PAYLOAD, QUEUE, URL, done, orders

app = Celery("jobs", broker=URL, backend=URL)
if QUEUE:  # Without a prefix, all queues would share the keys of their unacknowledged jobs.
    app.conf.broker_transport_options = {"global_keyprefix": QUEUE}
job = app.task(done, name="job")

if __name__ == "__main__":
    for _ in orders():
        job.delay(PAYLOAD)
