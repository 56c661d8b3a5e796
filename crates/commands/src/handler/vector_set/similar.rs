//! The commands that find the most similar elements of a vector set.

use std::time::Duration;

use datatypes::ReadView;
use datatypes::number::parse_f64;
use datatypes::vector_set::{Filter, FilterError, Member, Vector, VectorSet, Wanted};
use resp::{Protocol, Reply};

use super::super::Outcome;
use super::{EFFORTS, member, number_in, open, take_vector};
use crate::args::is;
use crate::error::VectorSetError;
use crate::{Args, CommandError, Cx};

const COUNT_DEFAULT: usize = 10;
/// The value of EF that stands for the usual effort, and the default FILTER-EF for each wanted element.
const EF_DEFAULT: usize = 100;
const FILTER_EF_FOR_EACH: usize = 100;
/// The further candidates that a filter may refuse for each unit of FILTER-EF, and at most. Redis also tries the neighbours of
/// each node that it counts.
const NEIGHBOURS: usize = 15;
const NEIGHBOURS_MAX: usize = 15_000;
/// The longest time for a search, during which its group does nothing else.
const TIME_MAX: Duration = Duration::from_secs(1);
const TOO_LONG: CommandError = CommandError::Specific(
    "ERR the search takes more than a second: lower COUNT, EF or FILTER-EF, or leave out TRUTH",
);
/// The most bytes of a filter that an error repeats.
const SHOWN_BYTES_MAX: usize = 128;

/// The options of VSIM.
#[derive(Default)]
struct Options {
    count: Option<usize>,
    ef: Option<usize>,
    filter: Option<Filter>,
    filter_ef: Option<usize>,
    /// The most by which a score may be below 1.
    epsilon: Option<f64>,
    is_exact: bool,
    with_scores: bool,
    with_attributes: bool,
}

impl Options {
    fn parse(words: &[&[u8]]) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut words = words.iter().copied();
        let unknown = || CommandError::Specific("ERR syntax error in VSIM command");
        let mut filter_bytes = 0;
        while let Some(option) = words.next() {
            let mut value = || words.next().ok_or_else(unknown);
            match &option.to_ascii_uppercase()[..] {
                b"COUNT" => options.count = Some(number_in(1..=usize::MAX, value()?, "ERR invalid COUNT")?),
                b"EF" => options.ef = Some(number_in(EFFORTS, value()?, "ERR invalid EF")?),
                b"FILTER-EF" => {
                    options.filter_ef = Some(number_in(1..=usize::MAX, value()?, "ERR invalid FILTER-EF")?)
                }
                b"EPSILON" => {
                    let epsilon = parse_f64(value()?).filter(|epsilon| *epsilon > 0.0);
                    options.epsilon = Some(epsilon.ok_or(CommandError::Specific("ERR invalid EPSILON"))?);
                }
                b"FILTER" => {
                    let text = value()?;
                    // An expression that ends too early is shown from its start.
                    let near = |at: usize| {
                        text[at % text.len().max(1)..].iter().take(SHOWN_BYTES_MAX).copied().collect()
                    };
                    options.filter =
                        Some(Filter::parse(text, filter_bytes).map_err(|error| match error {
                            FilterError::Syntax(at) => VectorSetError::Filter(near(at)),
                            FilterError::TooLarge => VectorSetError::LargeFilter,
                        })?);
                    filter_bytes += text.len();
                }
                b"TRUTH" => options.is_exact = true,
                b"WITHSCORES" => options.with_scores = true,
                b"WITHATTRIBS" => options.with_attributes = true,
                b"NOTHREAD" => {}
                _ => return Err(unknown()),
            }
        }
        Ok(options)
    }

    fn find(
        &self,
        kv: &mut dyn ReadView,
        set: &VectorSet,
        query: &Vector,
    ) -> Result<Vec<(f64, Member)>, CommandError> {
        let count = self.count.unwrap_or(COUNT_DEFAULT);
        let filter_ef = self.filter_ef.unwrap_or(count.saturating_mul(FILTER_EF_FOR_EACH));
        let wanted = Wanted {
            count,
            effort: (!self.is_exact).then(|| self.ef.unwrap_or(EF_DEFAULT) as f64 / EF_DEFAULT as f64),
            filter: self.filter.as_ref(),
            refused_max: filter_ef.saturating_add(filter_ef.saturating_mul(NEIGHBOURS).min(NEIGHBOURS_MAX)),
        };
        let elapsed = kv.stopwatch();
        let mut found = set
            .similar(kv, query, &wanted, &mut || if elapsed() > TIME_MAX { Err(TOO_LONG) } else { Ok(()) })?;
        found.retain(|(score, _)| self.epsilon.is_none_or(|epsilon| 1.0 - score <= epsilon));
        Ok(found)
    }

    fn reply(&self, found: Vec<(f64, Member)>, protocol: Protocol) -> Reply {
        let rows = found.into_iter().map(|(score, Member { name, attributes, .. })| {
            let attributes = if attributes.is_empty() { Reply::Null } else { Reply::Bulk(attributes) };
            let details = [
                self.with_scores.then_some(Reply::Double(score)),
                self.with_attributes.then_some(attributes),
            ];
            (Reply::Bulk(name), Vec::from_iter(details.into_iter().flatten()))
        });
        if protocol == Protocol::Resp2 || !self.with_scores && !self.with_attributes {
            return Reply::Array(
                rows.flat_map(|(name, details)| [name].into_iter().chain(details)).collect(),
            );
        }
        let joined =
            |details: Vec<Reply>| <[Reply; 1]>::try_from(details).map_or_else(Reply::Array, |[only]| only);
        Reply::Map(rows.map(|(name, details)| (name, joined(details))).collect())
    }
}

/// Executes `VSIM key (ELE element | vector) [option…]`.
pub fn vsim(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let Some(set) = open(kv, args, cx)? else { return Ok(Reply::Array(Vec::new())) };
    let shape = set.shape;
    let mut words = args.from(1);
    let query = if is(args.at(1)?, "ELE") {
        words = args.from(3);
        set.get(kv, args.at(2)?)?.ok_or(CommandError::Specific("ERR element not found in set"))?.vector
    } else {
        match take_vector(&mut words)? {
            // A vector of the set's own dimensions counts as projected already.
            vector if vector.len() == shape.dimensions => shape.encode(&vector),
            vector if vector.len() == shape.projected_from => shape.encode(&shape.project(vector)),
            vector if shape.projected_from > 0 => {
                return Err(VectorSetError::ProjectedDimensions(vector.len(), shape.projected_from).into());
            }
            vector => return Err(VectorSetError::Dimensions(vector.len(), shape.dimensions).into()),
        }
    };
    let options = Options::parse(words)?;
    Ok(options.reply(options.find(kv, &set, &query)?, cx.protocol))
}

/// Executes `VLINKS key element [WITHSCORES]`. The one level has as many of the nearest elements as Redis's lowest may have.
pub fn vlinks(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let with_scores = match args.from(2) {
        [] => false,
        [option] if is(option, "WITHSCORES") => true,
        _ => return Err(CommandError::WrongArity("VLINKS")),
    };
    let Some((set, own)) = member(kv, args, cx)? else { return Ok(Reply::Null) };
    let count = 2 * usize::from(set.shape.links);
    let options = Options { count: Some(count + 1), with_scores, ..Options::default() };
    let others = options.find(kv, &set, &own.vector)?.into_iter().filter(|(_, other)| other.name != own.name);
    Ok(Reply::Array(vec![options.reply(others.take(count).collect(), cx.protocol)]))
}
