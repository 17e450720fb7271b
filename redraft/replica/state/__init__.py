"""A group's state machine: executes batches of requests, with the steps of transactions and migrations."""
