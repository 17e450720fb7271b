"""The ordered key-value stores below the disk engines: LMDB and RocksDB.  They know nothing of records."""
