"""Scripted scenarios, each of which provokes a situation in which particular rules matter.

Start with `stage.py`, which provides the steps, and then read `raft.py`.
"""
