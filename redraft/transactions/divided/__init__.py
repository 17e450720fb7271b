"""Writes that are divided among their groups, each of which executes its own branch."""
