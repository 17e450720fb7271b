"""The parts of Redis's RDB serialization that all data types share.  Start with `payload`."""
