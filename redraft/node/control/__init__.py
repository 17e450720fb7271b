"""The control plane, which manages placement, leadership, migrations, splits, users and upgrades.

The topology records the desired state, and each group's leader works toward it.  Start with
`topology_follower`, then read `reconciler` and `controller`.
"""
