"""The replicas that a node hosts: loading them, their stores and checkpoints, and offline recovery."""
