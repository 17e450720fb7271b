"""A deterministic simulator that runs a whole cluster of production nodes in one process.

Machines, disks, networks and clocks are simulated, and a run depends only on its seed and options, so every
failure can be replayed.  See docs/internals/simulation.md.

Each subpackage may import only those after it in this list: `mutations`, `scenarios`, `core`, `state`,
`runs`, `workloads`, `faults`, `checkers`, `world`.  Start with `runs/run.py` and `world/cluster.py`.
"""
