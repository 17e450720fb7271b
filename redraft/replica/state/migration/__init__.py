"""The state machine's part in slot migration, in both the source and the target group.

Start with `migration_commands` for the protocol, and `slot_copy` for how keys are copied during writes.
"""
