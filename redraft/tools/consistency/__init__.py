"""Consistency checkers for client histories, used by the simulator, `redraft verify` and cluster tests.

Start with `history.py`, and then read `linearizability.py`.
"""
