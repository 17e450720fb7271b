"""The checkers that judge a run by its clients' histories and by inspecting the nodes.

Start with `progress.py`, which ends every run.  Raft's safety invariants are in `world/raft_invariants.py`,
and the linearizability and serializability checkers in `redraft.tools.consistency`.
"""
