"""Checkers of what clients have seen, for the simulator, `redraft verify` and tests of real clusters."""
