//! The arguments of the geospatial commands.

use ringhold_wire::resp::table::CommandId;

use super::Args;
use super::collection::End;
use crate::error::Failure;
use crate::geometry::{Area, Position, Shape};
use crate::score;

const NOT_FLOAT: &str = "ERR value is not a valid float";

/// The fields that a search returns besides the name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent command options")]
pub struct Fields {
    pub has_distance: bool,
    pub has_hash: bool,
    pub has_position: bool,
}

/// What a search stores as the score.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stored {
    Position,
    Distance,
}

/// The arguments of `GEOSEARCH` and its relatives.
#[derive(Debug, Default)]
pub struct Search {
    center: Option<Position>,
    shape: Option<Shape>,
    /// The unit of distances, in meters.
    pub unit_m: f64,
    /// The end that has the nearest members, if they are sorted.
    pub nearest: Option<End>,
    pub count_max: Option<usize>,
    /// Whether any `count_max` members will do.
    pub is_any: bool,
    pub fields: Fields,
    pub stored: Option<Stored>,
    /// The number of options so far that gave a center of either kind.
    origins: [usize; 2],
}

/// Looks up a member. It returns `None` if the whole key is missing.
pub type Locate<'a> = &'a dyn Fn(&[u8]) -> Result<Option<Position>, Failure>;

impl Search {
    /// Parses the arguments of command `id`.
    pub fn parse(id: CommandId, args: Args<'_>, locate: Locate<'_>) -> Result<Self, Failure> {
        let (mut search, mut idx) = (Self::default(), options_idx(id));
        let is_search = matches!(id, CommandId::GeoSearch | CommandId::GeoSearchStore);
        if !is_search {
            search.center = match idx {
                5 => locate(args.get(2))?,
                _ => Some(position(args, 2)?),
            };
            search.center.map(|_| search.set_circle(args, idx - 2)).transpose()?;
        }
        search.stored = (id == CommandId::GeoSearchStore).then_some(Stored::Position);
        while idx < args.len() {
            idx += 1 + match search.common_option(id, args, idx)? {
                Some(count) => count,
                None if is_search => search.area_option(args, idx, locate)?,
                None => return Err(Failure::SYNTAX),
            };
        }
        search.check(id, args.get(0)).map(|()| search)
    }

    /// Returns the area, or `None` if the key is missing and it depends on a member.
    #[must_use]
    pub fn area(&self) -> Option<Area> {
        Some(Area { center: self.center?, shape: self.shape? })
    }

    /// Applies the option at `idx` if it is not about the area. Returns its number of arguments.
    fn common_option(
        &mut self,
        id: CommandId,
        args: Args<'_>,
        idx: usize,
    ) -> Result<Option<usize>, Failure> {
        let (has_value, can_store) = (idx + 1 < args.len(), id.has_store_option());
        match &args.get(idx).to_ascii_lowercase()[..] {
            b"withdist" => self.fields.has_distance = true,
            b"withhash" => self.fields.has_hash = true,
            b"withcoord" => self.fields.has_position = true,
            b"any" => self.is_any = true,
            b"asc" => self.nearest = Some(End::Front),
            b"desc" => self.nearest = Some(End::Back),
            b"storedist" if id == CommandId::GeoSearchStore => self.stored = Some(Stored::Distance),
            b"count" if has_value => {
                let count = usize::try_from(args.integer(idx + 1)?).ok().filter(|it| *it > 0);
                self.count_max = Some(count.ok_or(Failure::text("ERR COUNT must be > 0"))?);
                return Ok(Some(1));
            }
            name @ (b"store" | b"storedist") if has_value && can_store => {
                self.stored =
                    Some(if name == b"store" { Stored::Position } else { Stored::Distance });
                return Ok(Some(1));
            }
            _ => return Ok(None),
        }
        Ok(Some(0))
    }

    fn area_option(
        &mut self,
        args: Args<'_>,
        idx: usize,
        locate: Locate<'_>,
    ) -> Result<usize, Failure> {
        let is = |name, count: usize| idx + count < args.len() && args.is(idx, name);
        if is("frommember", 1) && self.origins[1] == 0 {
            (self.center, self.origins[0]) = (locate(args.get(idx + 1))?, 1);
            Ok(1)
        } else if is("fromlonlat", 2) && self.origins[0] == 0 {
            (self.center, self.origins[1]) = (Some(position(args, idx + 1)?), 1);
            Ok(2)
        } else if is("byradius", 2) && !matches!(self.shape, Some(Shape::Box { .. })) {
            self.set_circle(args, idx + 1).map(|()| 2)
        } else if is("bybox", 3) && !matches!(self.shape, Some(Shape::Circle { .. })) {
            let width = float(args, idx + 1, "ERR need numeric width")?;
            let height = float(args, idx + 2, "ERR need numeric height")?;
            if width < 0.0 || height < 0.0 {
                return Err(Failure::text("ERR height or width cannot be negative"));
            }
            self.unit_m = unit_m(args.get(idx + 3))?;
            self.shape =
                Some(Shape::Box { width_m: width * self.unit_m, height_m: height * self.unit_m });
            Ok(3)
        } else {
            Err(Failure::SYNTAX)
        }
    }

    fn set_circle(&mut self, args: Args<'_>, idx: usize) -> Result<(), Failure> {
        let radius = float(args, idx, "ERR need numeric radius")?;
        if radius < 0.0 {
            return Err(Failure::text("ERR radius cannot be negative"));
        }
        self.unit_m = unit_m(args.get(idx + 1))?;
        self.shape = Some(Shape::Circle { radius_m: radius * self.unit_m });
        Ok(())
    }

    fn check(&mut self, id: CommandId, name: &[u8]) -> Result<(), Failure> {
        let is_search = matches!(id, CommandId::GeoSearch | CommandId::GeoSearchStore);
        let lacks = |what| {
            let name = String::from_utf8_lossy(name);
            Err(Failure::owned(format!("ERR exactly one of {what} can be specified for {name}")))
        };
        if self.stored.is_some() && self.fields != Fields::default() {
            let what = if is_search { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            return Err(Failure::owned(format!(
                "ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            )));
        } else if is_search && self.origins == [0, 0] {
            return lacks("FROMMEMBER or FROMLONLAT");
        } else if is_search && self.shape.is_none() {
            return lacks("BYRADIUS and BYBOX");
        } else if self.is_any && self.count_max.is_none() {
            return Err(Failure::text("ERR the ANY argument requires COUNT argument"));
        }
        if self.count_max.is_some() && !self.is_any {
            self.nearest.get_or_insert(End::Front);
        }
        Ok(())
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "only searches have options")]
fn options_idx(id: CommandId) -> usize {
    match id {
        CommandId::GeoRadius | CommandId::GeoRadiusRo => 6,
        CommandId::GeoRadiusByMember | CommandId::GeoRadiusByMemberRo => 5,
        CommandId::GeoSearchStore => 3,
        _ => 2,
    }
}

/// Returns the index of the key after the last `STORE` or `STOREDIST`.
pub(super) fn store_idx(id: CommandId, args: Args<'_>) -> Option<usize> {
    let (mut idxs, mut found) = (options_idx(id)..args.len(), None);
    while let Some(idx) = idxs.next().filter(|_| id.has_store_option()) {
        if args.is(idx, "store") || args.is(idx, "storedist") {
            found = idxs.next().or(found);
        }
    }
    found
}

fn float(args: Args<'_>, idx: usize, error: &'static str) -> Result<f64, Failure> {
    score::parse(args.get(idx)).ok_or_else(|| Failure::text(error))
}

/// Parses the longitude in argument `idx` and the latitude after it.
pub fn position(args: Args<'_>, idx: usize) -> Result<Position, Failure> {
    let (longitude, latitude) = (float(args, idx, NOT_FLOAT)?, float(args, idx + 1, NOT_FLOAT)?);
    Position::new(longitude, latitude).ok_or_else(|| {
        Failure::owned(format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}"))
    })
}

/// Returns the length of a unit in meters.
pub fn unit_m(name: &[u8]) -> Result<f64, Failure> {
    let units = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)];
    let unit = units.into_iter().find(|it| name.eq_ignore_ascii_case(it.0.as_bytes()));
    unit.map(|it| it.1)
        .ok_or(Failure::text("ERR unsupported unit provided. please use M, KM, FT, MI"))
}
