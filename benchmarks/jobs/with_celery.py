"""Celery, with the server as its broker and for results."""

from celery import Celery

from benchmarks.jobs.pipes import PAYLOAD, URL, done, orders

app = Celery("jobs", broker=URL, backend=URL)
job = app.task(done, name="job")

if __name__ == "__main__":
    for _ in orders():
        job.delay(PAYLOAD)
