//! The rows of the geospatial commands, in the format of `rows`.

/// Passes the given rows and those of this module to the macro `$consumer`.
#[doc(hidden)]
#[macro_export]
macro_rules! with_geo_rows { ($consumer:ident $($rows:tt)*) => { $consumer! {
    $($rows)*
    GeoAdd => geo::geoadd {
        name: "geoadd", arity: -5, group: Group::Geo, since: "3.2.0", flags: WM, keys: UPDATE,
        syntax: "key [NX|XX] [CH] longitude latitude member [longitude latitude member ...]",
        complexity: O_EACH, summary: "Adds members with their positions, or moves them.",
    }
    GeoPos => geo::geopos {
        name: "geopos", arity: -2, group: Group::Geo, since: "3.2.0", flags: R, keys: READ,
        syntax: "key [member [member ...]]", complexity: "O(1) per member",
        summary: "Reads the longitudes and latitudes of members.",
    }
    GeoHash => geo::geohash {
        name: "geohash", arity: -2, group: Group::Geo, since: "3.2.0", flags: R, keys: READ,
        syntax: "key [member [member ...]]", complexity: "O(1) per member",
        summary: "Reads the positions of members as geohash strings.",
    }
    GeoDist => geo::geodist {
        name: "geodist", arity: -4, group: Group::Geo, since: "3.2.0", flags: R, keys: READ,
        syntax: "key member1 member2 [M|KM|FT|MI]",
        summary: "Computes the distance between two members.",
    }
    GeoSearch => geo::search {
        name: "geosearch", arity: -7, group: Group::Geo, since: "6.2.0", flags: R, keys: READ,
        syntax: "key <FROMMEMBER member|FROMLONLAT longitude latitude> <BYRADIUS radius <M|KM|FT|MI>|BYBOX width height <M|KM|FT|MI>> [ASC|DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]",
        complexity: O_AREA, summary: "Lists the members in a circle or a box.",
    }
    GeoSearchStore => gather::run {
        name: "geosearchstore", arity: -8, group: Group::Geo, since: "6.2.0", flags: WM,
        keys: STORE_ONE, routing: GATHER,
        syntax: "destination source <FROMMEMBER member|FROMLONLAT longitude latitude> <BYRADIUS radius <M|KM|FT|MI>|BYBOX width height <M|KM|FT|MI>> [ASC|DESC] [COUNT count [ANY]] [STOREDIST]",
        complexity: O_AREA, summary: "Stores the members in a circle or a box.",
    }
    GeoRadius => gather::run {
        name: "georadius", arity: -6, group: Group::Geo, since: "3.2.0", flags: WM.and(MOVABLE),
        keys: READ, routing: GATHER, returns_value: ReturnsValue::Always,
        syntax: "key longitude latitude radius <M|KM|FT|MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC|DESC] [STORE key|STOREDIST key]",
        complexity: O_AREA, summary: "Lists or stores the members around a position.",
    }
    GeoRadiusRo => geo::search {
        name: "georadius_ro", arity: -6, group: Group::Geo, since: "3.2.10", flags: R, keys: READ,
        syntax: "key longitude latitude radius <M|KM|FT|MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC|DESC]",
        complexity: O_AREA, summary: "Same as GEORADIUS without STORE.",
    }
    GeoRadiusByMember => gather::run {
        name: "georadiusbymember", arity: -5, group: Group::Geo, since: "3.2.0",
        flags: WM.and(MOVABLE), keys: READ, routing: GATHER, returns_value: ReturnsValue::Always,
        syntax: "key member radius <M|KM|FT|MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC|DESC] [STORE key|STOREDIST key]",
        complexity: O_AREA, summary: "Lists or stores the members around a member.",
    }
    GeoRadiusByMemberRo => geo::search {
        name: "georadiusbymember_ro", arity: -5, group: Group::Geo, since: "3.2.10", flags: R,
        keys: READ, syntax: "key member radius <M|KM|FT|MI> [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT count [ANY]] [ASC|DESC]",
        complexity: O_AREA, summary: "Same as GEORADIUSBYMEMBER without STORE.",
    }
} } }
