"""Storage engines, which store a replica's keys in memory or on disk behind one interface.

Start with `interface` and `value_record`, then read `hash_engine` and `disk_engine`.
"""
