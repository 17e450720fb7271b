"""The list data type.  Start with `elements` for storage and `list_commands` for the handlers."""
