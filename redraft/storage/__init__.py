"""Data storage: the keyspace and its engines, the write-ahead log, snapshots and archives.

Start with `keyspace.keyspace`, which commands use, and `engine.interface` below it.  `stores` adapts LMDB and
RocksDB for the disk engine.  Writes are made durable by `wal`, not by the engines.
"""
