"""Fault injection for machines, networks and protocols, and a simulated operator.

Start with `injector.py`, which chooses the faults of a run and schedules them.
"""
