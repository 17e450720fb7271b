"""The hash data type.  Start with `fields` for storage and `hash_commands` for the handlers."""
