"""Moves keys into and out of a running cluster, as its client: RDB files and live Redis servers."""
