"""A search of the Raft core alone, in which an adversary picks every step.

Without nodes, engines and clients, a step costs little, and one seed tries many short schedules.  Start with
`run.py`.  `adversary.py` has the moves, and `driver.py` does for a core what a node does.
"""
