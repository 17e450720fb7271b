"""Scripted tests of the consensus core.  `redraft.simulation.core` has its random search."""
