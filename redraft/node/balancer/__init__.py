"""The controller's policy, which decides where replicas, leaders and slots should be.

The policy does no I/O and reads no clock.  Start with `policy`, which lists the rules, and `cluster_state`,
which defines their input.
"""
