"""Slot migration in the state of the source and the target group."""
