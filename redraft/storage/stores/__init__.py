"""The ordered key-value stores below the disk engines: LMDB and RocksDB.  They know nothing of records.

Start with `disk_store`, which defines their interface and guarantees.
"""
