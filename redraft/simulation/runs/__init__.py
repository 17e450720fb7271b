"""Simulation runs, from building a cluster to checking the outcome.

Start with `run.py`, the common base, and then read `random_run.py`.
"""
