"""The write-ahead log of a node, shared by all its groups: segments, recovery and garbage collection.

Start with `write_ahead_log` and `group_log`.  `segment_format` and `redraft.accel.record` define the format.
"""

from redraft.storage.wal.file_system import FileSystem, OsFileSystem
from redraft.storage.wal.group_log import GroupLog
from redraft.storage.wal.options import WalOptions
from redraft.storage.wal.write_ahead_log import WriteAheadLog

__all__ = ["FileSystem", "GroupLog", "OsFileSystem", "WalOptions", "WriteAheadLog"]
