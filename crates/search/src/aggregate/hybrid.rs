//! FT.HYBRID: the best matches of a text query and the nearest vectors, fused into one ranking that is then aggregated.

use std::collections::BTreeMap;

use bytes::Bytes;
use datatypes::StoreError;
use resp::Reply;

use super::{
    Aggregation, KEY, SCORE, Table,
    steps::{Order, Step},
};
use crate::{
    allowance::Allowance,
    codec::{Decoder, Encoder, Wire},
    definition::{Field, Kind},
    error::{Error, check_limit},
    find::{Context, Formula, Hit, Wanted, find},
    index::{Index, keys::DocumentId},
    query::{Query, Sought, Syntax, TUNING, effort_of},
    request::{ROWS_MAX, map_of, property},
    value::{Row, Value},
    vector::Metric,
    words::{Words, parse_count},
};

const ROWS_DEFAULT: usize = 10;
/// The options that may follow the query of FILTER.
const OPTIONS: [&str; 12] = [
    "POLICY",
    "BATCH_SIZE",
    "YIELD_SCORE_AS",
    "COMBINE",
    "LOAD",
    "GROUPBY",
    "APPLY",
    "FILTER",
    "SORTBY",
    "LIMIT",
    "PARAMS",
    "TIMEOUT",
];

/// The way in which the two rankings give one score.
#[derive(Debug, Clone, Copy)]
enum Fusion {
    /// Each rank counts as the reciprocal of its sum with this constant.
    ReciprocalRanks(f64),
    /// The text score and the similarity count with these weights.
    Linear([f64; 2]),
}

/// The arguments of FT.HYBRID. Pairs have the text first, and then the vector.
#[derive(Debug, Clone)]
pub struct Hybrid {
    /// The index, the text query, the options of the whole command, and the steps after the fusion.
    pub aggregation: Aggregation,
    field: Bytes,
    /// The name of the parameter with the vector.
    vector: Bytes,
    filter: Bytes,
    neighbours: usize,
    radius: f64,
    effort: Option<f64>,
    /// The number of documents that count of each ranking.
    window: usize,
    fusion: Fusion,
    aliases: [Option<Bytes>; 2],
    fused_alias: Option<Bytes>,
}

/// A document that is among the best of some slots, with its score in one or both rankings.
#[derive(Debug, Clone)]
pub struct Contender {
    id: DocumentId,
    key: Bytes,
    scores: [Option<f64>; 2],
    /// The distance of the vector, which orders those that are too near to differ in their score.
    distance: Option<f64>,
    row: Row,
}

impl Wire for Contender {
    fn put(&self, encoder: &mut Encoder) {
        (self.id, self.key.clone()).put(encoder);
        self.scores[0].put(encoder);
        // A proxy of format 13 reads the last number of this list, and a group of that format sends no distance.
        Vec::from_iter(self.distance.into_iter().chain(self.scores[1])).put(encoder);
        self.row.put(encoder);
    }

    fn take(decoder: &mut Decoder<'_>) -> Result<Self, StoreError> {
        let (id, key) = Wire::take(decoder)?;
        let of_text = Wire::take(decoder)?;
        let mut of_vector = Vec::<f64>::take(decoder)?;
        let scores = [of_text, of_vector.pop()];
        Ok(Self { id, key, scores, distance: of_vector.pop(), row: Wire::take(decoder)? })
    }
}

impl Hybrid {
    pub fn parse(arguments: &[&[u8]]) -> Result<Self, Error> {
        let mut words = Words::new("FT.HYBRID", arguments);
        let syntax = Syntax { dialect: 2, ..Syntax::default() };
        let mut hybrid = Self {
            aggregation: Aggregation { index: words.bytes()?, syntax, ..Aggregation::default() },
            field: Bytes::new(),
            vector: Bytes::new(),
            filter: "*".into(),
            neighbours: ROWS_DEFAULT,
            radius: f64::INFINITY,
            effort: None,
            window: 20,
            fusion: Fusion::ReciprocalRanks(60.0),
            aliases: [None, None],
            fused_alias: None,
        };
        hybrid.parse_text(&mut words)?;
        hybrid.parse_vector(&mut words)?;
        if words.has("COMBINE") {
            hybrid.parse_fusion(&mut words)?;
        }
        let aggregation = &mut hybrid.aggregation;
        aggregation.parse_options(words)?;
        if aggregation.cursor.is_some() {
            return Err(Error::Unsupported("WITHCURSOR in FT.HYBRID".into()));
        } else if !aggregation
            .steps
            .iter()
            .any(|step| matches!(step, Step::Arrange { count: ..usize::MAX, .. }))
        {
            aggregation.steps.push(Step::Arrange { order: Order::default(), offset: 0, count: ROWS_DEFAULT });
        }
        check_limit(hybrid.window, ROWS_MAX, "documents in a window")?;
        Ok(hybrid)
    }

    fn parse_text(&mut self, words: &mut Words<'_>) -> Result<(), Error> {
        if !words.has("SEARCH") {
            return Err(words.bad("SEARCH"));
        }
        self.aggregation.query = words.bytes()?;
        while !words.has("VSIM") {
            match &*words.option().ok_or_else(|| words.bad("VSIM"))? {
                "YIELD_SCORE_AS" => self.aliases[0] = Some(words.bytes()?),
                option if self.aggregation.scoring.parse_option(option, words)? => {}
                _ => return Err(words.unknown()),
            }
        }
        Ok(())
    }

    fn parse_vector(&mut self, words: &mut Words<'_>) -> Result<(), Error> {
        self.field = property(words.bytes()?);
        let parameter =
            words.word()?.strip_prefix(b"$").ok_or_else(|| words.bad("a parameter with the vector"))?;
        self.vector = Bytes::copy_from_slice(parameter);
        let is_range = words.has("RANGE");
        if is_range || words.has("KNN") {
            self.neighbours = if is_range { usize::MAX } else { self.neighbours };
            let mut options = words.counted()?;
            while let Some(option) = options.option() {
                match &*option {
                    "K" if !is_range => self.neighbours = options.count()?,
                    "RADIUS" if is_range => self.radius = options.number()?,
                    "YIELD_SCORE_AS" => self.aliases[1] = Some(options.bytes()?),
                    option if TUNING.contains(&option) => {
                        self.effort = effort_of(option, options.word()?)?.or(self.effort)
                    }
                    _ => return Err(options.unknown()),
                }
            }
        }
        if words.has("FILTER") {
            // The number of words may precede the query.
            let is_option =
                |word: &[u8]| OPTIONS.iter().any(|option| word.eq_ignore_ascii_case(option.as_bytes()));
            if matches!(words.rest(), [count, query, ..] if parse_count(count).is_some() && !is_option(query))
            {
                words.word()?;
            }
            self.filter = words.bytes()?;
        }
        while words.has("POLICY") || words.has("BATCH_SIZE") {
            self.effort = effort_of("POLICY", words.word()?)?.or(self.effort);
        }
        if words.has("YIELD_SCORE_AS") {
            self.aliases[1] = Some(words.bytes()?);
        }
        Ok(())
    }

    fn parse_fusion(&mut self, words: &mut Words<'_>) -> Result<(), Error> {
        self.fusion =
            words.choice(&[("RRF", self.fusion), ("LINEAR", Fusion::Linear([0.3, 0.7]))], "RRF or LINEAR")?;
        let has_count = words.rest().first().is_some_and(|word| word.iter().all(u8::is_ascii_digit));
        let mut options = if has_count { words.counted()? } else { Words::new("COMBINE", &[]) };
        while let Some(option) = options.option() {
            match (&*option, &mut self.fusion) {
                ("WINDOW", _) => self.window = options.count()?,
                ("CONSTANT", Fusion::ReciprocalRanks(constant)) => *constant = options.number()?,
                ("ALPHA", Fusion::Linear([weight, _])) | ("BETA", Fusion::Linear([_, weight])) => {
                    *weight = options.number()?
                }
                ("YIELD_SCORE_AS", _) => self.fused_alias = Some(options.bytes()?),
                _ => return Err(options.unknown()),
            }
        }
        if words.has("YIELD_SCORE_AS") {
            self.fused_alias = Some(words.bytes()?);
        }
        Ok(())
    }

    /// Returns the number of documents that count of each ranking.
    fn depths(&self) -> [usize; 2] {
        [self.window, self.window.min(self.neighbours)]
    }

    fn is_score(&self, name: &Bytes) -> bool {
        *name == SCORE || self.aliases.iter().chain([&self.fused_alias]).flatten().any(|alias| alias == name)
    }

    /// Returns the two queries, and the metric of the second.
    fn queries(&self, index: &Index) -> Result<([Query; 2], Metric), Error> {
        let syntax = &self.aggregation.syntax;
        let text = self.aggregation.compile(&index.definition)?;
        let mut near = Query::parse(&self.filter, &index.definition, syntax)?;
        if text.nearest.is_some() || near.nearest.is_some() {
            return Err(Error::Unsupported("KNN within a query of FT.HYBRID".into()));
        }
        let Some(Field { number, kind: Kind::Vector(kind), .. }) = index.definition.field(&self.field) else {
            return Err(Error::BadArgument { option: "VSIM".into(), expected: "a VECTOR field" });
        };
        let vector =
            syntax.parameters.get(&self.vector).ok_or(Error::UnknownParameter((&self.vector).into()))?;
        let sought = Sought { effort: self.effort, ..Sought::new(*number, kind, vector.clone())? };
        near.nearest = Some((sought, self.depths()[1]));
        Ok(([text, near], kind.metric))
    }

    /// Returns the best documents of both rankings in the slots of `cx`.
    pub fn run(&self, cx: &mut Context<'_>, index: &Index) -> Result<Vec<Contender>, Error> {
        let ([text, near], metric) = self.queries(index)?;
        let loads = self.aggregation.loads(&index.definition, |name| self.is_score(name))?;
        let mut hits = Vec::<Hit>::new();
        let keep_best = |hits: &mut Vec<Hit>| {
            hits.sort_by(|a, b| b.score.total_cmp(&a.score).then(a.id.cmp(&b.id)));
            hits.truncate(self.window);
        };
        let wanted = Wanted { scoring: Some(&self.aggregation.scoring), document: false, keys: None };
        find(cx, index, &text, wanted, &mut |_, hit| {
            hits.push(Hit { document: None, ..hit });
            if hits.len() / 2 > self.window {
                keep_best(&mut hits);
            }
            Ok(())
        })?;
        keep_best(&mut hits);
        let mut best =
            BTreeMap::from_iter(hits.into_iter().map(|hit| (hit.id, ([Some(hit.score), None], hit))));
        find(cx, index, &near, Wanted { scoring: None, ..wanted }, &mut |_, hit| {
            let similarity =
                if metric == Metric::L2 { 1.0 / (1.0 + hit.distance) } else { 1.0 - hit.distance / 2.0 };
            if hit.distance <= self.radius {
                let distance = hit.distance;
                let (scores, kept) = best.entry(hit.id).or_insert(([None; 2], hit));
                scores[1] = Some(similarity);
                kept.distance = distance;
            }
            Ok(())
        })?;
        let mut bytes = 0;
        let contenders = best.into_iter().map(|(id, (scores, hit))| {
            let distance = scores[1].map(|_| hit.distance);
            let key = cx.key_of(index, &hit)?;
            let row = self.aggregation.row(cx, index, &loads, hit)?;
            cx.allowance.hold(&mut bytes, row.bytes())?;
            Ok(Contender { id, key, scores, distance, row })
        });
        contenders.collect()
    }

    /// Fuses the rankings of the contenders of all slots, and runs the steps.
    pub fn finish(
        &self,
        mut contenders: Vec<Contender>,
        allowance: &mut Allowance<'_>,
    ) -> Result<Table, Error> {
        if self.aggregation.scoring.formula == Formula::Bm25Normalized {
            let best = contenders.iter().filter_map(|it| it.scores[0]).fold(f64::MIN_POSITIVE, f64::max);
            contenders.iter_mut().flat_map(|it| &mut it.scores[0]).for_each(|score| *score /= best);
        }
        let mut ranked = Vec::from_iter(contenders.into_iter().map(|contender| (0.0, contender)));
        for (side, depth) in self.depths().into_iter().enumerate() {
            let score = |it: &Contender| it.scores[side].map_or(Value::Null, Value::Number);
            let distance =
                |it: &Contender| it.distance.filter(|_| side == 1).map_or(Value::Null, Value::Number);
            ranked.sort_by(|(_, a), (_, b)| {
                score(a)
                    .order(&score(b), true)
                    .then(distance(a).order(&distance(b), false))
                    .then(a.id.cmp(&b.id))
            });
            for (rank, (fused, contender)) in (1..).zip(&mut ranked) {
                contender.scores[side].take_if(|_| rank > depth);
                *fused += contender.scores[side].map_or(0.0, |score| match self.fusion {
                    Fusion::ReciprocalRanks(constant) => 1.0 / (constant + rank as f64),
                    Fusion::Linear(weights) => weights[side] * score,
                });
            }
        }
        ranked.retain(|(_, contender)| contender.scores != [None; 2]);
        ranked.sort_by(|(a_fused, a), (b_fused, b)| b_fused.total_cmp(a_fused).then(a.id.cmp(&b.id)));
        let rows = Vec::from_iter(ranked.into_iter().map(|(fused, contender)| self.row(contender, fused)));
        allowance.check_room(rows.iter().map(Row::bytes).sum())?;
        Table::after(&self.aggregation.steps, rows.len(), rows, allowance)
    }

    /// Adds the scores to a row. A command that loads nothing gets the key and the fused score.
    fn row(&self, Contender { key, scores, mut row, .. }: Contender, fused: f64) -> Row {
        let loads = &self.aggregation.loads;
        let is_bare = !self.aggregation.loads_all && loads.iter().all(|load| load.is_implicit);
        if is_bare {
            row.set(&KEY, Value::Text(key));
        }
        let fused_name = self.fused_alias.clone().or(is_bare.then_some(SCORE));
        let own = self.aliases.iter().cloned().zip(scores).chain([(fused_name, Some(fused))]);
        let loaded =
            loads.iter().filter(|load| load.identifier == SCORE).map(|load| (load.name.clone(), fused));
        for (name, score) in own.filter_map(|(name, score)| name.zip(score)).chain(loaded) {
            row.set(&name, Value::Number(score));
        }
        row
    }
}

impl Table {
    /// Returns the reply of FT.HYBRID, which has taken this many milliseconds.
    pub fn into_hybrid_reply(self, elapsed_ms: f64) -> Reply {
        map_of([
            ("total_results", Reply::Int(self.total as i64)),
            ("results", Reply::Array(self.rows.into_iter().map(Row::into_reply).collect())),
            ("warnings", Reply::Array(Vec::new())),
            ("execution_time", Reply::Double(elapsed_ms)),
        ])
    }
}
