"""The replicas that a node hosts: loading them, their stores and checkpoints, and offline recovery.

Start with `hosted_replicas`, then read `replica_loader` and `replica_storage`.
"""
