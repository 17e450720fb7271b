"""`redraft verify`: runs a workload on real servers and checks their replies (docs/operating/verify.md).

Start with `run.py`, and then read a workload such as `registers.py`.
"""
