"""The simulated clients of a run, and the checks on the replies that they get.

Start with `clients.py`, the basic workload that every run uses.
"""
