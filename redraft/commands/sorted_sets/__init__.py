"""The sorted set data type.  Start with `sorted_set`, which defines the storage format."""
