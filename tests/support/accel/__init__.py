"""Inputs for the tests that compare the C code with its twins."""
