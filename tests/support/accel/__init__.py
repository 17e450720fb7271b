"""Inputs for the tests that compare the C code with its twins, and the twins that several folders use."""
