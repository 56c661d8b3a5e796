//! Parses the arguments of the GEOSEARCH and GEORADIUS command families.

use datatypes::geo::{Point, Shape, middle_of};
use datatypes::number::parse_f64;
use datatypes::{ReadView, SortedSet};

use super::{GeoError, point, unit_m};
use crate::CommandError;
use crate::args::{int, int32, is};
use crate::options::GEORADIUS;

/// The variant of a geospatial search command, which determines its syntax.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// The command is GEORADIUS, or GEORADIUS_RO if it may not store.
    Radius {
        may_store: bool,
    },
    /// The command is GEORADIUSBYMEMBER, or GEORADIUSBYMEMBER_RO if it may not store.
    RadiusByMember {
        may_store: bool,
    },
    Search,
    SearchStore,
}

impl Form {
    fn may_store(self) -> bool {
        matches!(self, Self::Radius { may_store: true } | Self::RadiusByMember { may_store: true })
    }

    fn is_search(self) -> bool {
        matches!(self, Self::Search | Self::SearchStore)
    }
}

/// The order in which search results are sorted by distance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sort {
    Ascending,
    Descending,
}

/// The option that gives the centre of a GEOSEARCH: FROMMEMBER, FROMLONLAT or BYPOLYGON.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CenterOption {
    Member,
    LonLat,
    Polygon,
}

/// The parsed arguments of a geospatial search.
#[derive(Debug, Default)]
pub struct Query<'a> {
    pub center: Option<Point>,
    pub shape: Option<Shape>,
    /// The option that gave the centre of a GEOSEARCH. It is set even if the key is missing and `center` is not.
    center_option: Option<CenterOption>,
    pub with_distance: bool,
    pub with_hash: bool,
    pub with_coordinates: bool,
    /// True if ANY was given: the search stops after COUNT matches instead of finding the nearest ones.
    pub any: bool,
    pub count: Option<usize>,
    pub sort: Option<Sort>,
    /// The destination key given with STORE or STOREDIST.
    pub store: Option<&'a [u8]>,
    pub store_distance: bool,
}

impl<'a> Query<'a> {
    /// Parses the arguments that follow the source key of a geospatial search.
    pub fn parse(
        kv: &mut dyn ReadView,
        set: &SortedSet,
        words: &'a [&'a [u8]],
        form: Form,
    ) -> Result<Self, CommandError> {
        let mut query = Self::default();
        let options = match (form, words) {
            (Form::Radius { .. }, [longitude, latitude, radius, unit, options @ ..]) => {
                query.center = Some(point(longitude, latitude)?);
                query.shape = Some(circle(radius, unit)?);
                options
            }
            // For a missing key, Redis validates only the options, not the member, radius and unit.
            (Form::RadiusByMember { .. }, [_, _, _, options @ ..]) if set.is_missing() => options,
            (Form::RadiusByMember { .. }, [member, radius, unit, options @ ..]) => {
                query.center = Some(position_of(kv, set, member)?);
                query.shape = Some(circle(radius, unit)?);
                options
            }
            (Form::Search | Form::SearchStore, options) => options,
            _ => return Err(CommandError::Syntax),
        };
        if let Some(target) = GEORADIUS.target(options).filter(|_| form.may_store()) {
            query.store = Some(target.key);
            query.store_distance = target.name == "STOREDIST";
        }
        let mut rest = options;
        while let [word, others @ ..] = rest {
            rest = match query.take_flag(word, form) {
                true => others,
                false => query.take_option(kv, set, word, others, form)?,
            };
        }
        query.check(form)?;
        if query.count.is_some() && !query.any {
            query.sort.get_or_insert(Sort::Ascending);
        }
        Ok(query)
    }

    /// Applies `word` and returns true if it is an option without arguments, such as WITHDIST.
    fn take_flag(&mut self, word: &[u8], form: Form) -> bool {
        let flags = [
            ("WITHDIST", &mut self.with_distance),
            ("WITHHASH", &mut self.with_hash),
            ("WITHCOORD", &mut self.with_coordinates),
            ("ANY", &mut self.any),
        ];
        if let Some((_, flag)) = flags.into_iter().find(|(name, _)| is(word, name)) {
            *flag = true;
        } else if is(word, "ASC") {
            self.sort = Some(Sort::Ascending);
        } else if is(word, "DESC") {
            self.sort = Some(Sort::Descending);
        } else if is(word, "STOREDIST") && form == Form::SearchStore {
            self.store_distance = true;
        } else {
            return false;
        }
        true
    }

    /// Applies the option `word`, whose arguments are at the front of `others`, and returns the remaining
    /// arguments.
    fn take_option(
        &mut self,
        kv: &mut dyn ReadView,
        set: &SortedSet,
        word: &[u8],
        others: &'a [&'a [u8]],
        form: Form,
    ) -> Result<&'a [&'a [u8]], CommandError> {
        match others {
            [count, rest @ ..] if is(word, "COUNT") => {
                let count = usize::try_from(int(count)?).ok().filter(|&count| count > 0);
                self.count = Some(count.ok_or(GeoError::Count)?);
                Ok(rest)
            }
            [_, rest @ ..] if form.may_store() && (is(word, "STORE") || is(word, "STOREDIST")) => Ok(rest),
            [member, rest @ ..]
                if is(word, "FROMMEMBER")
                    && form.is_search()
                    && matches!(self.center_option, None | Some(CenterOption::Member)) =>
            {
                if !set.is_missing() {
                    self.center = Some(position_of(kv, set, member)?);
                }
                self.center_option = Some(CenterOption::Member);
                Ok(rest)
            }
            [longitude, latitude, rest @ ..]
                if is(word, "FROMLONLAT")
                    && form.is_search()
                    && matches!(self.center_option, None | Some(CenterOption::LonLat)) =>
            {
                self.center = Some(point(longitude, latitude)?);
                self.center_option = Some(CenterOption::LonLat);
                Ok(rest)
            }
            [radius, unit, rest @ ..]
                if is(word, "BYRADIUS")
                    && form.is_search()
                    && matches!(self.shape, None | Some(Shape::Circle { .. })) =>
            {
                self.shape = Some(circle(radius, unit)?);
                Ok(rest)
            }
            [width, height, unit, rest @ ..]
                if is(word, "BYBOX")
                    && form.is_search()
                    && matches!(self.shape, None | Some(Shape::Box { .. })) =>
            {
                self.shape = Some(rectangle(width, height, unit)?);
                Ok(rest)
            }
            [count, rest @ ..]
                if is(word, "BYPOLYGON")
                    && form.is_search()
                    && !rest.is_empty()
                    && matches!(
                        (self.center_option, &self.shape),
                        (None, None) | (Some(CenterOption::Polygon), _)
                    ) =>
            {
                let corners = polygon(count, rest)?;
                let rest = &rest[2 * corners.len()..];
                (self.center_option, self.center) = (Some(CenterOption::Polygon), Some(middle_of(&corners)));
                self.shape = Some(Shape::Polygon(corners));
                Ok(rest)
            }
            _ => Err(CommandError::Syntax),
        }
    }

    fn check(&self, form: Form) -> Result<(), GeoError> {
        let name = if form == Form::SearchStore { "GEOSEARCHSTORE" } else { "GEOSEARCH" };
        if self.with_distance || self.with_hash || self.with_coordinates {
            if form == Form::SearchStore {
                return Err(GeoError::SearchStoreWithOthers);
            }
            if self.store.is_some() {
                return Err(GeoError::StoreWithOthers);
            }
        }
        if form.is_search() && self.center_option.is_none() {
            return Err(GeoError::From(name));
        }
        if form.is_search() && self.shape.is_none() {
            return Err(GeoError::By(name));
        }
        if self.any && self.count.is_none() {
            return Err(GeoError::AnyWithoutCount);
        }
        Ok(())
    }
}

fn position_of(kv: &mut dyn ReadView, set: &SortedSet, member: &[u8]) -> Result<Point, CommandError> {
    let score = set.score(kv, member)?.ok_or(GeoError::NoSuchMember)?;
    Ok(Point::of_score(score))
}

fn circle(radius: &[u8], unit: &[u8]) -> Result<Shape, GeoError> {
    let radius = parse_f64(radius).ok_or(GeoError::Radius)?;
    if radius < 0.0 {
        return Err(GeoError::NegativeRadius);
    }
    Ok(Shape::Circle { radius, unit_m: unit_m(unit)? })
}

fn rectangle(width: &[u8], height: &[u8], unit: &[u8]) -> Result<Shape, GeoError> {
    let width = parse_f64(width).ok_or(GeoError::Width)?;
    let height = parse_f64(height).ok_or(GeoError::Height)?;
    if width < 0.0 || height < 0.0 {
        return Err(GeoError::NegativeBox);
    }
    Ok(Shape::Box { width, height, unit_m: unit_m(unit)? })
}

/// Parses the first `count` pairs of coordinates in `words`.
fn polygon(count: &[u8], words: &[&[u8]]) -> Result<Vec<Point>, CommandError> {
    let count = int32(count).map_err(|_| CommandError::Specific("ERR invalid number of vertices"))?;
    let pairs = usize::try_from(count)
        .ok()
        .filter(|&count| count >= 3)
        .and_then(|count| words.as_chunks().0.get(..count));
    let pairs =
        pairs.ok_or(CommandError::Specific("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices"))?;
    pairs.iter().map(|[longitude, latitude]| point(longitude, latitude)).collect()
}
