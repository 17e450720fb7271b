"""Geospatial indexes, which are sorted sets whose scores are geohashes.  Start with `geohash`."""
