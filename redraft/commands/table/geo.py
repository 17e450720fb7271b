"""The command table's rows for the geospatial commands."""

from __future__ import annotations

from functools import partial

from redraft.commands import costs
from redraft.commands.command import ONE_KEY, Command, make_command
from redraft.commands.geo import geo_commands
from redraft.commands.key_specs import KeySpec, keys_after, single_key

_geo = partial(make_command, group="geo", cost=costs.PLAIN)
_FROM = "[FROMMEMBER member|FROMLONLAT longitude latitude]"
_UNIT = "<M|KM|FT|MI>"
_POLYGON = "BYPOLYGON num-vertices <longitude latitude> [longitude latitude ...]"
_BY = f"<BYRADIUS radius {_UNIT}|BYBOX width height {_UNIT}|{_POLYGON}>"
_ORDER = "[ASC|DESC] [COUNT count [ANY]]"
_WITH = "[WITHCOORD] [WITHDIST] [WITHHASH]"
_BY_AREA = "O(N+log(M)) where N is the number of members in the nearby cells, M that in the shape"
_STORED = "[STORE key|STOREDIST key]"


def _read_or_store(start: int) -> tuple[KeySpec, ...]:
    """Return the key specifications of GEORADIUS and GEORADIUSBYMEMBER, which can store their result."""
    return (
        single_key(1, "RO access"),
        keys_after(b"STORE", "OW update", start=start, share=0),
        keys_after(b"STOREDIST", "OW update", start=start, share=0),
    )


GEO: tuple[Command, ...] = (
    _geo(
        "geoadd", -5, "write denyoom", ONE_KEY, "RW update",
        since="3.2.0", summary="Adds members with their coordinates to a geospatial index",
        usage="key [NX|XX] [CH] <longitude latitude member> [longitude latitude member ...]",
        complexity="O(log(N)) for each member", handler=geo_commands.geoadd, event=b"zadd", verbatim=True,
    ),
    _geo(
        "geodist", -4, "readonly", ONE_KEY, "RO access",
        since="3.2.0", summary="Returns the distance between two members of a geospatial index",
        usage="key member1 member2 [M|KM|FT|MI]", handler=geo_commands.geodist,
    ),
    _geo(
        "geohash", -2, "readonly", ONE_KEY, "RO access",
        since="3.2.0", summary="Returns members of a geospatial index as geohash strings",
        usage="key [member [member ...]]", complexity="O(N) where N is the number of members given",
        handler=geo_commands.geohash,
    ),
    _geo(
        "geopos", -2, "readonly", ONE_KEY, "RO access",
        since="3.2.0", summary="Returns the longitude and latitude of members of a geospatial index",
        usage="key [member [member ...]]", complexity="O(N) where N is the number of members given",
        handler=geo_commands.geopos,
    ),
    _geo(
        "geosearch", -7, "readonly", ONE_KEY, "RO access",
        since="6.2.0", summary="Returns the members of a geospatial index within a circle, box or polygon",
        usage=f"key {_FROM} {_BY} {_ORDER} {_WITH}", complexity=_BY_AREA, handler=geo_commands.geosearch,
        cost=costs.MEASURES,
    ),
    _geo(
        "geosearchstore", -8, "write denyoom", (1, 2, 1), "OW update/RO access",
        since="6.2.0",
        summary="Stores the members of a geospatial index within a circle, box or polygon in another key",
        usage=f"destination source {_FROM} {_BY} {_ORDER} [STOREDIST]", complexity=_BY_AREA,
        handler=geo_commands.geosearchstore,
        cost=costs.MEASURES,
    ),
    _geo(
        "georadius", -6, "write denyoom movablekeys", ONE_KEY, key_specs=_read_or_store(6),
        since="3.2.0",
        summary="Finds the members within a radius of a position; superseded by GEOSEARCH and GEOSEARCHSTORE",
        usage=f"key longitude latitude radius {_UNIT} {_WITH} [COUNT count [ANY]] [ASC|DESC] {_STORED}",
        complexity=_BY_AREA,
        handler=partial(geo_commands.georadius, may_store=True), event=b"georadiusstore", cost=costs.MEASURES,
    ),
    _geo(
        "georadius_ro", -6, "readonly", ONE_KEY, "RO access",
        since="3.2.10", summary="Returns the members within a radius of a position; superseded by GEOSEARCH",
        usage=f"key longitude latitude radius {_UNIT} {_WITH} [COUNT count [ANY]] [ASC|DESC]",
        complexity=_BY_AREA, handler=partial(geo_commands.georadius, may_store=False), cost=costs.MEASURES,
    ),
    _geo(
        "georadiusbymember", -5, "write denyoom movablekeys", ONE_KEY, key_specs=_read_or_store(5),
        since="3.2.0",
        summary="Finds the members within a radius of a member; superseded by GEOSEARCH and GEOSEARCHSTORE",
        usage=f"key member radius {_UNIT} {_WITH} [COUNT count [ANY]] [ASC|DESC] {_STORED}",
        complexity=_BY_AREA,
        handler=partial(geo_commands.georadiusbymember, may_store=True), event=b"georadiusstore",
        cost=costs.MEASURES,
    ),
    _geo(
        "georadiusbymember_ro", -5, "readonly", ONE_KEY, "RO access",
        since="3.2.10", summary="Returns the members within a radius of a member; superseded by GEOSEARCH",
        usage=f"key member radius {_UNIT} {_WITH} [COUNT count [ANY]] [ASC|DESC]", complexity=_BY_AREA,
        handler=partial(geo_commands.georadiusbymember, may_store=False), cost=costs.MEASURES,
    ),
)  # fmt: skip
