//! The commands that read indexes. Each group answers for some slots, and the answers are merged into one reply.

use std::collections::BTreeSet;

use bytes::Bytes;
use datatypes::{StoreError, WriteView};
use resp::{Protocol, Reply};
use topology::SlotSet;

use crate::{
    aggregate::{Aggregation, Contender, Cursor, Hybrid, Partial, Table},
    allowance::Allowance,
    backlog,
    catalog::Catalog,
    codec::{CORRUPT, Decoder, Encoder, Wire, wire, wire_variants},
    definition::{Definition, Kind},
    error::{Error, progress},
    find::{Basis, Context, Scoring, Statistics, Wanted, find},
    index::{Index, Totals, document::Content},
    info::info,
    query::{Query, Syntax},
    request::{Found, Search},
};

const FORMAT: u64 = 1;

/// One parsed command.
#[derive(Debug, Clone)]
pub enum Inquiry {
    Search(Box<Search>),
    Aggregate(Box<Aggregation>),
    Hybrid(Box<Hybrid>),
    Info(Bytes),
    /// FT.TAGVALS, with the names of the index and the field.
    Tags(Bytes, Bytes),
    /// FT.ALIASLIST.
    Aliases(Bytes),
    /// FT._LIST.
    Indexes,
}

/// The answer of a group for some slots.
#[derive(Debug)]
pub enum Answer {
    Done(PartialResult),
    /// The index is not current in so many of the slots.
    Stale(usize),
    /// The inquiry takes long, and has to be sent again to a reader. It then runs as of this time in Unix milliseconds, in
    /// these encoded slots.
    Long((u64, Bytes)),
    /// The inquiry scores text, and has to be sent again with the sum of all groups' statistics.
    Statistics(Statistics),
}

/// The result of an inquiry in some slots.
#[derive(Debug, Clone)]
pub struct PartialResult {
    /// The id of the index. Answers of different indexes cannot be merged.
    pub index: u32,
    pub prefixes: Vec<Bytes>,
    result: Outcome,
}

#[derive(Debug, Clone)]
enum Outcome {
    Found(Found),
    Partial(Partial),
    Contenders(Vec<Contender>),
    Info(Described),
    Names(BTreeSet<Bytes>),
}

/// The words of a definition, the totals of some slots, and the number of those that are stale.
#[derive(Debug, Clone)]
struct Described {
    commands: Vec<Vec<Bytes>>,
    totals: Totals,
    stale: usize,
}

wire_variants!(Answer { 0 => Done, 1 => Stale, 2 => Long, 3 => Statistics });
wire!(PartialResult { index, prefixes, result });
wire_variants!(Outcome { 0 => Found, 1 => Partial, 2 => Contenders, 3 => Info, 4 => Names });
wire!(Described { commands, totals, stale });

impl Answer {
    pub fn encode(&self) -> Bytes {
        let mut encoder = Encoder::default();
        encoder.number(FORMAT);
        self.put(&mut encoder);
        encoder.0.into()
    }

    pub fn decode(encoded: &Bytes) -> Result<Self, StoreError> {
        Self::take(&mut Decoder::new(encoded, FORMAT)?)
    }
}

/// The answers of all groups to one sending of an inquiry.
pub enum Round {
    Done(Vec<PartialResult>),
    /// The index is not current in so many slots.
    Stale(usize),
    /// A group has found the inquiry too long.
    Long,
    /// The inquiry has to be sent again with this basis.
    Again(Basis),
}

impl FromIterator<Answer> for Round {
    fn from_iter<I: IntoIterator<Item = Answer>>(answers: I) -> Self {
        let mut partials = Vec::new();
        let mut stale = 0usize;
        let mut statistics = None::<Statistics>;
        for answer in answers {
            match answer {
                Answer::Done(partial) => partials.push(partial),
                Answer::Stale(slots) => stale = stale.saturating_add(slots.max(1)),
                Answer::Long(_) => return Self::Long,
                Answer::Statistics(part) => statistics.get_or_insert_default().add(part),
            }
        }
        match statistics {
            _ if stale > 0 => Self::Stale(stale),
            Some(all) => Self::Again(Basis::All(all.into())),
            None => Self::Done(partials),
        }
    }
}

/// The result of an inquiry in all slots.
pub enum Finished {
    Reply(Reply),
    /// The rows of an aggregation that is read with a cursor.
    Rows(Table, Cursor),
}

impl Inquiry {
    /// Returns the name or alias of the index, unless the inquiry concerns all.
    pub fn index(&self) -> Option<&Bytes> {
        match self {
            Self::Search(search) => Some(&search.index),
            Self::Aggregate(aggregation) => Some(&aggregation.index),
            Self::Hybrid(hybrid) => Some(&hybrid.aggregation.index),
            Self::Info(name) | Self::Tags(name, _) | Self::Aliases(name) => Some(name),
            Self::Indexes => None,
        }
    }

    /// Returns true if the result depends on keys, and not only on definitions.
    pub fn reads_keys(&self) -> bool {
        !matches!(self, Self::Aliases(_) | Self::Indexes)
    }

    /// Returns the time that the client allows, where 0 means no limit.
    pub fn timeout_ms(&self) -> Option<u64> {
        match self {
            Self::Search(search) => search.timeout_ms,
            Self::Aggregate(aggregation) => aggregation.timeout_ms,
            Self::Hybrid(hybrid) => hybrid.aggregation.timeout_ms,
            _ => None,
        }
    }

    /// Sets the statistics by which the inquiry scores text.
    pub fn set_basis(&mut self, basis: Basis) {
        match self {
            Self::Search(search) => search.scoring.basis = basis,
            Self::Aggregate(aggregation) => aggregation.scoring.basis = basis,
            Self::Hybrid(hybrid) => hybrid.aggregation.scoring.basis = basis,
            _ => {}
        }
    }

    /// Returns the statistics of the slots of `cx`, if the inquiry needs those of all groups and does not have them yet.
    fn statistics(&self, cx: &mut Context<'_>, index: &Index) -> Result<Option<Statistics>, Error> {
        let waits = |scoring: &&Scoring| matches!(scoring.basis, Basis::Unknown);
        let (scoring, query) = match self {
            Self::Search(search) if let Some(scoring) = search.scored().filter(waits) => {
                (scoring, search.compile(&index.definition)?)
            }
            Self::Aggregate(aggregation) if let Some(scoring) = aggregation.scored().filter(waits) => {
                (scoring, aggregation.compile(&index.definition)?)
            }
            Self::Hybrid(hybrid) if waits(&&hybrid.aggregation.scoring) => {
                (&hybrid.aggregation.scoring, hybrid.aggregation.compile(&index.definition)?)
            }
            _ => return Ok(None),
        };
        scoring.needs_statistics(&query.root).then(|| Statistics::of(cx, index, &query.root)).transpose()
    }

    /// Answers for the slots of `cx`.
    pub fn answer(&self, cx: &mut Context<'_>, catalog: &Catalog) -> Result<Answer, Error> {
        let Some(name) = self.index() else {
            let names = catalog.indexes().iter().map(|index| index.definition.name.clone());
            return Ok(Answer::Done(PartialResult {
                index: 0,
                prefixes: Vec::new(),
                result: Outcome::Names(names.collect()),
            }));
        };
        let index = catalog.index(name)?;
        let stale = backlog::stale_among(cx.kv, index, cx.slots)?;
        self.answer_with(cx, catalog, index, stale)
    }

    /// Answers for some keys that no index has yet. The caller must roll back the records that this writes.
    pub fn answer_for_keys(
        &self,
        kv: &mut dyn WriteView,
        (index, keys): (&Index, &[Bytes]),
        now_ms: u64,
        allowance: Allowance<'_>,
    ) -> Result<Answer, Error> {
        let scratch = Index { id: u32::MAX, ..index.clone() };
        let db = kv.databases().stored(0);
        keys.iter().try_for_each(|key| scratch.refresh(kv, db, key, crate::index::first_number(now_ms)))?;
        let mut cx = Context { kv, db, slots: &SlotSet::all(), excluded: &[], now_ms, allowance };
        self.answer_with(&mut cx, &Catalog::default(), &scratch, 0)
    }

    fn answer_with(
        &self,
        cx: &mut Context<'_>,
        catalog: &Catalog,
        index: &Index,
        stale: usize,
    ) -> Result<Answer, Error> {
        let result = match self {
            Self::Info(_) => {
                let commands = index.definition.commands.clone();
                Outcome::Info(Described { commands, totals: cx.totals(index)?, stale })
            }
            Self::Aliases(_) | Self::Indexes => Outcome::Names(
                catalog.aliases_of(self.index().unwrap_or(&index.definition.name))?.into_iter().collect(),
            ),
            _ if stale > 0 => return Ok(Answer::Stale(stale)),
            _ if let Some(statistics) = self.statistics(cx, index)? => {
                return Ok(Answer::Statistics(statistics));
            }
            Self::Search(search) => Outcome::Found(search.run(cx, index)?),
            Self::Aggregate(aggregation) => Outcome::Partial(aggregation.run(cx, index)?),
            Self::Hybrid(hybrid) => Outcome::Contenders(hybrid.run(cx, index)?),
            Self::Tags(_, field) => Outcome::Names(tags_of(cx, index, field)?),
        };
        Ok(Answer::Done(PartialResult {
            index: index.id,
            prefixes: index.definition.prefixes.clone(),
            result,
        }))
    }

    /// Merges the partial results of all slots, which have taken `elapsed_ms`.
    pub fn finish(
        &self,
        partials: Vec<PartialResult>,
        (protocol, elapsed_ms): (Protocol, f64),
        allowance: &mut Allowance<'_>,
    ) -> Result<Finished, Error> {
        let mut found = Found::default();
        let mut aggregated = vec![];
        let mut contenders = vec![];
        let mut names = BTreeSet::new();
        let mut described = Described { commands: Vec::new(), totals: Totals::default(), stale: 0 };
        for partial in partials {
            match partial.result {
                Outcome::Found(other) => found.merge(other),
                Outcome::Partial(other) => aggregated.push(other),
                Outcome::Contenders(mut other) => contenders.append(&mut other),
                Outcome::Names(mut other) => names.append(&mut other),
                Outcome::Info(Described { commands, totals, stale }) => {
                    (described.commands, described.stale) = (commands, described.stale.saturating_add(stale));
                    described.totals.add(totals);
                }
            }
        }
        Ok(Finished::Reply(match self {
            Self::Search(search) => search.reply(found, protocol),
            Self::Aggregate(aggregation) => {
                match (aggregation.finish(aggregated, allowance)?, aggregation.cursor) {
                    (table, Some(cursor)) => return Ok(Finished::Rows(table, cursor)),
                    (mut table, None) => table.take_reply(usize::MAX, protocol),
                }
            }
            Self::Hybrid(hybrid) => hybrid.finish(contenders, allowance)?.into_hybrid_reply(elapsed_ms),
            Self::Info(_) => {
                let definition = Definition::of_commands(&described.commands).ok_or(CORRUPT)?;
                info(&definition, &described.totals, progress(described.stale), protocol)
            }
            Self::Tags(..) | Self::Aliases(_) | Self::Indexes => {
                Reply::Set(names.into_iter().map(Reply::Bulk).collect())
            }
        }))
    }
}

/// Returns the distinct values of a TAG field.
fn tags_of(cx: &mut Context<'_>, index: &Index, name: &Bytes) -> Result<BTreeSet<Bytes>, Error> {
    let field = index.definition.field(name).filter(|field| matches!(field.kind, Kind::Tag { .. }));
    let field = field.ok_or(Error::BadArgument { option: name.into(), expected: "a TAG field" })?;
    let all = Query::parse(b"*", &index.definition, &Syntax::default())?;
    let mut tags = BTreeSet::new();
    find(cx, index, &all, Wanted { scoring: None, document: true, keys: None }, &mut |_, hit| {
        if let Some(Content::Tags(own)) = hit.document.as_ref().and_then(|it| it.content(field.number)) {
            tags.extend(own.iter().map(|tag| Bytes::copy_from_slice(tag)));
        }
        Ok(())
    })?;
    Ok(tags)
}
