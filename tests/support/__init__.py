"""Scaffolding that tests, drills and benchmarks share.  It imports none of them."""
