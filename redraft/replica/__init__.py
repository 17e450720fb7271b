"""The replica of a Raft group: proposing writes, applying entries and serving linearizable reads.

Start with `replica`, which joins the Raft core to the state machine in `apply`.  A write passes through
`request`, `proposals`, `request_batch` and `sessions`, and a read waits in `read_index`.  The `state` package
executes the commands.
"""
