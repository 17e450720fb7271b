"""The set data type.  Start with `members` for storage and `set_commands` for the handlers."""
