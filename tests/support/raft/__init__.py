"""Consensus cores and logs in memory."""
