"""Files with committed log entries, outside of a data directory: in the log archive and in backups."""
