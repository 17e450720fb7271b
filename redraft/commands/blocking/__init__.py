"""Blocking commands and the conditions that they wait for.  Start with `wait_conditions`."""
