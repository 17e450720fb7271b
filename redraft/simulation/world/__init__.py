"""The simulated environment: virtual time, machines, disks and the network, and the per-step invariants.

Start with `event_queue.py`, and then read `cluster.py` and `machine.py`.
"""
