"""JSONPath and legacy paths, in RedisJSON's dialect (docs/reference/json-paths.md).

Every replica evaluates paths when it applies a log entry.  Both what a path selects and how many work steps
it uses must therefore depend only on the path and the document, never on a cache, a library or a clock.

Start with `path`, then read `parser` and `selectors`.
"""
