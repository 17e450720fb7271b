"""The sites of `redraft.simulation.faults.rare_outcomes`, by subject.

Each module has two tables.  `SITES` take turns.  `REMOTE_SITES` are those that few runs come to, such as the
ones of transfers.  They cost nothing in the other runs, so they are turned on more often.
"""
