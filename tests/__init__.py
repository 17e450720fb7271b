"""The tests, in folders that mirror the package; docs/internals/testing.md describes the other folders."""
