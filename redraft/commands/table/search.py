"""The command table's rows for search, which the client's node executes for the whole cluster."""

from __future__ import annotations

from functools import partial

from redraft.commands.command import WITH_ARGUMENTS, Command, make_command
from redraft.commands.semantics import RELEASE_0_4, RELEASE_0_5

_search = partial(
    make_command, group="search", since="8.0.0", local=True, semantics=RELEASE_0_4,
    tips="dont_cache",
)  # fmt: skip
_read = partial(_search, flags="readonly noscript")
_write = partial(_search, flags="write denyoom noscript")
_drop = partial(
    _search,
    flags="write noscript",
    categories="search write slow dangerous",
    complexity="O(N)",
    audit=WITH_ARGUMENTS._replace(in_steps=True),
)
_FIELDS = "field [AS name] <TAG|NUMERIC|GEO|TEXT|VECTOR> [arg [arg ...]]"
_QUERY = "[VERBATIM] [SCORER scorer] [TIMEOUT timeout] [PARAMS count arg [arg ...]] [DIALECT dialect]"

_CURSOR = (
    _read("ft.cursor|del", 4, summary="Deletes a cursor", usage="index-name cursor"),
    _search("ft.cursor|help", 2, "loading stale", summary="Lists the FT.CURSOR subcommands"),
    _read("ft.cursor|read", -4, summary="Returns the next rows of an aggregation", complexity="O(N)",
          usage="index-name cursor [COUNT count]"),
)  # fmt: skip
_CONFIG = (
    _read("ft.config|get", 3, summary="Returns the settings of search", usage="option"),
    _search("ft.config|help", 2, "loading stale", summary="Lists the FT.CONFIG subcommands"),
    _search(
        "ft.config|set",
        4,
        "admin noscript",
        summary="Changes a setting of search in the whole cluster",
        usage="option value",
        no_multi=True,
        semantics=RELEASE_0_5,
        audit=WITH_ARGUMENTS,
    ),
)

SEARCH: tuple[Command, ...] = (
    _read("ft._list", 1, summary="Lists the indexes", complexity="O(N)", fixed_database=0),
    _read("ft.aggregate", -3, summary="Groups and transforms the matches of a query", complexity="O(N)",
          usage=f"index-name query [step [step ...]] [WITHCURSOR [COUNT count]] {_QUERY}"),
    _write("ft.aliasadd", 3, summary="Gives an index another name", usage="alias index-name",
           audit=WITH_ARGUMENTS),
    _search("ft.aliasdel", 2, "write noscript", summary="Deletes an alias", usage="alias",
            audit=WITH_ARGUMENTS),
    _write("ft.aliasupdate", 3, summary="Adds an alias or moves it to an index", usage="alias index-name",
           audit=WITH_ARGUMENTS),
    _write("ft.alter", -5, summary="Adds fields to an index", usage=f"index-name SCHEMA ADD {_FIELDS}",
           audit=WITH_ARGUMENTS),
    _search("ft.config", -2, summary="Manages the settings of search", subcommands=_CONFIG),
    _write("ft.create", -2, summary="Creates an index over hashes or JSON documents",
           usage="index-name [ON <HASH|JSON>] [PREFIX count prefix [prefix ...]] [LANGUAGE language] "
                 "[FILTER filter] "
                 f"[SCORE score] [SCORE_FIELD field] [STOPWORDS count [word [word ...]]] SCHEMA {_FIELDS}",
           audit=WITH_ARGUMENTS),
    _search("ft.cursor", -2, summary="Manages the cursors of aggregations",
            complexity="Depends on the subcommand", subcommands=_CURSOR),
    _drop("ft.drop", -2, summary="Deletes an index and its documents", usage="index-name [KEEPDOCS]"),
    _drop("ft.dropindex", -2, summary="Deletes an index, and with DD its documents", usage="index-name [DD]"),
    _read("ft.hybrid", -7, summary="Fuses the rankings of a text query and a vector query", complexity="O(N)",
          usage="index-name SEARCH query VSIM field vector [arg [arg ...]]", since="8.4.0",
          semantics=RELEASE_0_5),
    _read("ft.info", 2, summary="Returns the definition and the size of an index", usage="index-name"),
    _read("ft.profile", -5, summary="Runs a query and reports its total time", complexity="O(N)",
          usage="index-name <SEARCH|AGGREGATE> [LIMITED] QUERY query [arg [arg ...]]", semantics=RELEASE_0_5),
    _read("ft.search", -3, summary="Returns the documents that match a query", complexity="O(N)",
          usage="index-name query [NOCONTENT] [WITHSCORES] [WITHSORTKEYS] [RETURN count field [field ...]] "
                f"[SORTBY field [ASC|DESC]] [LIMIT offset count] {_QUERY}"),
    _read("ft.tagvals", 3, summary="Returns the distinct tags of a field", complexity="O(N)",
          usage="index-name field", categories="search read slow dangerous"),
)  # fmt: skip
