"""Strings and bitmaps.  Start with `string_value` for storage and `string_commands` for the handlers."""
