//! FT.AGGREGATE: its options, the partial result of one group, and the table of all groups.

mod hybrid;
mod reducer;
mod steps;

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use resp::{Protocol, Reply};

pub use self::hybrid::{Contender, Hybrid};
use self::{
    reducer::Reducer,
    steps::{Collected, Order, Placed, Stage, Step},
};
use crate::{
    allowance::Allowance,
    codec::wire,
    definition::Definition,
    error::{Error, check_limit},
    expression::{Expression, check_properties, check_terms},
    find::{Context, Formula, Hit, Scoring, Wanted, find},
    index::Index,
    query::{Query, Syntax},
    request::{ROWS_MAX, check_identifier, parse_projection, property, results_map, work_of_reading},
    text::lower,
    value::{Row, Value},
    words::Words,
};

const KEY: Bytes = Bytes::from_static(b"__key");
const SCORE: Bytes = Bytes::from_static(b"__score");
const STEPS_MAX: usize = 256;

/// The options of WITHCURSOR.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Cursor {
    pub count: Option<usize>,
    pub idle_ms_max: Option<u64>,
}

/// A value that is read from each key.
#[derive(Debug, Clone)]
struct Load {
    identifier: Bytes,
    name: Bytes,
    /// True if only a step has named it, so that it must be in the schema.
    is_implicit: bool,
    /// True if `LOAD *` precedes that step.
    follows_all: bool,
    /// True if a LOAD after that step reads the value again.
    is_read_again: bool,
}

impl Load {
    fn new(identifier: Bytes, name: Bytes) -> Self {
        Self { identifier, name, is_implicit: false, follows_all: false, is_read_again: false }
    }

    /// Returns true if steps see the value in lower case. As in Redis, that holds for a normalised field until LOAD reads it.
    fn is_normalized(&self, definition: &Definition) -> bool {
        let field = self.is_implicit.then(|| definition.field(&self.name)).flatten();
        field.is_some_and(|field| {
            field.is_normalized() && !(self.follows_all && field.identifier == self.name)
        })
    }
}

/// The arguments of FT.AGGREGATE.
#[derive(Debug, Clone, Default)]
pub struct Aggregation {
    pub index: Bytes,
    /// The time that the client allows, where 0 means no limit.
    pub timeout_ms: Option<u64>,
    pub cursor: Option<Cursor>,
    query: Bytes,
    syntax: Syntax,
    pub(crate) scoring: Scoring,
    adds_scores: bool,
    loads_all: bool,
    loads: Vec<Load>,
    steps: Vec<Step>,
    /// The names of the properties after the steps so far, and true once a GROUPBY has made those the only ones.
    known: BTreeSet<Bytes>,
    is_grouped: bool,
    /// The number of terms in all expressions, and of names in all other steps.
    terms: usize,
}

/// The result of an aggregation in some slots.
#[derive(Debug, Clone, Default)]
pub struct Partial {
    /// The number of neighbours that KNN asks for. Their rows have then passed no step.
    nearest: Option<usize>,
    collected: Collected,
}

wire!(Partial { nearest, collected });

/// The rows of a whole aggregation that have not been returned yet.
#[derive(Debug, Clone)]
pub struct Table {
    total: usize,
    rows: VecDeque<Row>,
}

impl Table {
    /// Returns the table that some steps make of these rows, of which there were `total` before any limit.
    fn after(
        mut steps: &[Step],
        mut total: usize,
        mut rows: Vec<Row>,
        allowance: &mut Allowance<'_>,
    ) -> Result<Self, Error> {
        while !steps.is_empty() {
            let stage;
            (stage, steps) = Stage::first_of(steps);
            let mut collected = Collected::default();
            for (number, row) in (0..).zip(rows) {
                stage.add(&mut collected, Placed { place: (Value::Null, number), row }, allowance)?;
            }
            let counted;
            (rows, counted) = stage.finish(collected);
            total = if stage.recounts() { counted } else { total };
        }
        let table = Self { total, rows: rows.into() };
        allowance.check_room(table.bytes()).map(|()| table)
    }

    /// Returns the approximate memory of the rows, in bytes.
    pub fn bytes(&self) -> usize {
        self.rows.iter().map(Row::bytes).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Takes the next `count` rows, and returns their reply.
    pub fn take_reply(&mut self, count: usize, protocol: Protocol) -> Reply {
        let rows = self.rows.drain(..count.min(self.rows.len())).map(Row::into_reply);
        match protocol {
            Protocol::Resp2 => {
                Reply::Array([Reply::Int(self.total as i64)].into_iter().chain(rows).collect())
            }
            Protocol::Resp3 => results_map(self.total, rows.map(|row| vec![("extra_attributes", row)])),
        }
    }
}

impl Aggregation {
    pub fn parse(arguments: &[&[u8]]) -> Result<Self, Error> {
        let mut words = Words::new("FT.AGGREGATE", arguments);
        let mut parsed = Self { index: words.bytes()?, query: words.bytes()?, ..Self::default() };
        parsed.parse_options(words)?;
        if parsed.adds_scores && parsed.scoring.formula == Formula::Bm25Normalized {
            return Err(Error::Unsupported("BM25STD.NORM with ADDSCORES".into()));
        }
        Ok(parsed)
    }

    fn parse_options(&mut self, mut words: Words<'_>) -> Result<(), Error> {
        while let Some(option) = words.option() {
            if !self.syntax.parse_option(&option, &mut words)?
                && !self.scoring.parse_option(&option, &mut words)?
            {
                self.parse_option(&option, &mut words)?;
            }
            check_limit(self.steps.len(), STEPS_MAX, "steps in an aggregation: use fewer")?;
        }
        Ok(())
    }

    fn parse_option(&mut self, option: &str, words: &mut Words<'_>) -> Result<(), Error> {
        match option {
            "ADDSCORES" => self.adds_scores = true,
            "WITHCOUNT" | "WITHOUTCOUNT" => {}
            "TIMEOUT" => self.timeout_ms = Some(words.count()? as u64),
            "WITHCURSOR" => self.cursor = Some(Cursor::default()),
            "COUNT" if let Some(cursor) = &mut self.cursor => cursor.count = Some(words.count()?),
            "MAXIDLE" if let Some(cursor) = &mut self.cursor => {
                cursor.idle_ms_max = Some(words.count()? as u64)
            }
            "LOAD" if self.is_grouped => return Err(words.bad("no GROUPBY before it")),
            "LOAD" if words.has("*") => {
                self.reveal(|_| true);
                self.loads_all = true;
            }
            "LOAD" => {
                let mut names = BTreeSet::new();
                for (identifier, name) in parse_projection(words.counted()?)? {
                    names.insert(property(name.clone()));
                    self.load(Load::new(property(identifier), property(name)))?;
                }
                if !names.is_empty() {
                    self.reveal(|name| names.contains(name));
                }
            }
            "APPLY" => {
                let text = words.bytes()?;
                let expression = self.expression(&text)?;
                let name = if words.has("AS") { words.bytes()? } else { text };
                self.know(name.clone())?;
                self.steps.push(Step::Apply(expression, name));
            }
            "FILTER" => {
                let expression = self.expression(words.word()?)?;
                self.steps.push(Step::Filter(expression));
            }
            "GROUPBY" => self.parse_group(words)?,
            "SORTBY" => self.parse_order(words)?,
            "LIMIT" => {
                let limit = (words.count()?, words.count()?);
                check_limit(limit.0.saturating_add(limit.1), ROWS_MAX, "rows in LIMIT")?;
                match self.arrangement().map(|at| &mut self.steps[at]) {
                    Some(Step::Arrange { offset, count, .. }) => (*offset, *count) = limit,
                    _ => self.steps.push(Step::Arrange {
                        order: Order::default(),
                        offset: limit.0,
                        count: limit.1,
                    }),
                }
            }
            "FORMAT" | "WITHSCHEMA" => return Err(words.unsupported()),
            _ => return Err(words.unknown()),
        }
        Ok(())
    }

    /// Returns the position of the step that a SORTBY or LIMIT has made since the last GROUPBY. As in Redis, the two are one step
    /// in either order, which stands at the place of the first.
    fn arrangement(&self) -> Option<usize> {
        let at = self.steps.iter().rposition(|step| matches!(step, Step::Arrange { .. } | Step::Group(..)));
        at.filter(|at| matches!(self.steps[*at], Step::Arrange { .. }))
    }

    /// Parses what follows SORTBY. MAX counts only without a LIMIT, and a second SORTBY begins a step of its own.
    fn parse_order(&mut self, words: &mut Words<'_>) -> Result<(), Error> {
        let order = Order::parse(&mut words.counted()?)?;
        self.need(order.properties())?;
        let most = if words.has("MAX") { words.count()? } else { 0 };
        let mut page = (0, if most == 0 { usize::MAX } else { most });
        let mut place = self.steps.len();
        if let Some(at) = self.arrangement()
            && let Step::Arrange { order: earlier, offset, count } = &self.steps[at]
            && earlier.is_empty()
        {
            page = (*offset, *count);
            self.steps.remove(at);
            // Rows cannot be sorted by a property before APPLY has computed it.
            let changes_order = |step: &Step| matches!(step, Step::Apply(_, name) if order.properties().any(|own| own == *name));
            place = if self.steps[at..].iter().any(changes_order) { self.steps.len() } else { at };
        }
        self.steps.insert(place, Step::Arrange { order, offset: page.0, count: page.1 });
        Ok(())
    }

    fn parse_group(&mut self, words: &mut Words<'_>) -> Result<(), Error> {
        let names = words.counted()?.rest();
        check_properties(names.len())?;
        let properties = Vec::from_iter(names.iter().map(|name| property(Bytes::copy_from_slice(name))));
        let mut reducers = Vec::new();
        while words.has("REDUCE") {
            reducers.push(Reducer::parse(words)?);
            check_properties(properties.len() + reducers.len())?;
        }
        self.need(properties.iter().cloned().chain(reducers.iter().flat_map(Reducer::properties)))?;
        self.known =
            properties.iter().chain(reducers.iter().map(|reducer| &reducer.alias)).cloned().collect();
        self.is_grouped = true;
        self.steps.push(Step::Group(properties, reducers));
        Ok(())
    }

    fn expression(&mut self, text: &[u8]) -> Result<Expression, Error> {
        let expression = Expression::parse(text, Some(self.terms))?;
        // `need` counts each property once more.
        self.terms += expression.terms - expression.properties.len();
        self.need(expression.properties.iter().cloned())?;
        Ok(expression)
    }

    fn know(&mut self, name: Bytes) -> Result<(), Error> {
        self.known.insert(name);
        check_properties(self.known.len())
    }

    fn load(&mut self, load: Load) -> Result<(), Error> {
        self.know(load.name.clone())?;
        self.loads.push(load);
        check_properties(self.loads.len())
    }

    /// Makes sure that rows have these properties at the next step.
    fn need(&mut self, names: impl Iterator<Item = Bytes>) -> Result<(), Error> {
        for name in names {
            self.terms += 1;
            check_terms(self.terms)?;
            match self.known.contains(&name) {
                true => {}
                false if self.is_grouped => return Err(Error::UnknownProperty((&name).into())),
                false => {
                    check_identifier(&name)?;
                    self.load(Load {
                        is_implicit: true,
                        follows_all: self.loads_all,
                        ..Load::new(name.clone(), name)
                    })?
                }
            }
        }
        Ok(())
    }

    /// Lets the steps after a LOAD see the stored form of the properties that it `reads`, and that earlier steps have used.
    fn reveal(&mut self, reads: impl Fn(&Bytes) -> bool) {
        if self.loads_all {
            return;
        }
        let is_computed =
            |name: &Bytes| self.steps.iter().any(|step| matches!(step, Step::Apply(_, own) if own == name));
        let mut names = Vec::new();
        for load in &mut self.loads {
            if load.is_implicit && !load.is_read_again && reads(&load.name) && !is_computed(&load.name) {
                load.is_read_again = true;
                names.push(load.name.clone());
            }
        }
        if !names.is_empty() {
            self.steps.push(Step::Reveal(names));
        }
    }

    /// Returns the steps that each group of slots runs, and those that run on the merged rows.
    fn stages(&self, nearest: Option<usize>) -> (Stage<'_>, &[Step]) {
        if nearest.is_some() { (Stage::first_of(&[]).0, &self.steps) } else { Stage::first_of(&self.steps) }
    }

    /// Returns the values that must be read from each key, which are all but those that the query computes.
    fn loads(
        &self,
        definition: &Definition,
        is_computed: impl Fn(&Bytes) -> bool,
    ) -> Result<Vec<&Load>, Error> {
        let loads = Vec::from_iter(
            self.loads.iter().filter(|load| load.identifier != load.name || !is_computed(&load.name)),
        );
        let is_unknown =
            |load: &&&Load| load.is_implicit && load.name != KEY && definition.field(&load.name).is_none();
        match loads.iter().find(is_unknown) {
            Some(load) if !self.loads_all => Err(Error::UnknownProperty((&load.name).into())),
            _ => Ok(loads),
        }
    }

    /// Returns the scoring, if the rows have scores.
    pub(crate) fn scored(&self) -> Option<&Scoring> {
        self.adds_scores.then_some(&self.scoring)
    }

    pub(crate) fn compile(&self, definition: &Definition) -> Result<Query, Error> {
        Query::parse(&self.query, definition, &self.syntax)
    }

    /// Aggregates the slots of `cx`.
    pub fn run(&self, cx: &mut Context<'_>, index: &Index) -> Result<Partial, Error> {
        let query = self.compile(&index.definition)?;
        let nearest = query.nearest.as_ref().map(|(_, count)| *count);
        let is_computed =
            |name: &Bytes| self.adds_scores && *name == SCORE || query.aliases().any(|it| it == Some(name));
        let loads = self.loads(&index.definition, is_computed)?;
        let (stage, _) = self.stages(nearest);
        let mut collected = Collected::default();
        let wanted = Wanted { scoring: self.scored(), document: false, keys: None };
        find(cx, index, &query, wanted, &mut |cx, hit| {
            let place = (Value::Number(hit.distance), hit.id.number);
            let row = self.row(cx, index, &loads, hit)?;
            stage.add(&mut collected, Placed { place, row }, &mut cx.allowance)
        })?;
        stage.arrange(&mut collected);
        Ok(Partial { nearest, collected })
    }

    fn row(&self, cx: &mut Context<'_>, index: &Index, loads: &[&Load], hit: Hit) -> Result<Row, Error> {
        let key = (self.loads_all || !loads.is_empty()).then(|| cx.key_of(index, &hit)).transpose()?;
        let mut row = hit.distances;
        if self.adds_scores {
            row.set(&SCORE, Value::Number(hit.score));
        }
        let Some(key) = key else { return Ok(row) };
        let mut source = cx.source(index, key)?;
        let as_array = self.syntax.returns_arrays();
        if self.loads_all {
            row.0.append(&mut source.all(cx.kv, as_array)?.0);
        }
        let mut shadows = Vec::new();
        for load @ Load { identifier, name, is_implicit, .. } in loads {
            cx.allowance.spend(work_of_reading(identifier, &row))?;
            cx.allowance.check_room(0)?;
            let value = match row.find(identifier).filter(|_| index.definition.field(identifier).is_none()) {
                Some(computed) => computed.clone(),
                None => source.value(cx.kv, identifier, as_array && !is_implicit)?,
            };
            match value {
                Value::Null => {}
                Value::Text(text) if load.is_normalized(&index.definition) => {
                    let normalized = Value::text(lower(&text).into_owned());
                    if load.is_read_again {
                        shadows.push((name.clone(), normalized));
                        row.set(name, Value::text(text.to_vec()));
                    } else {
                        row.set(name, normalized);
                    }
                }
                // The text would otherwise keep its whole hash in memory.
                Value::Text(text) => row.set(name, Value::text(text.to_vec())),
                value => row.set(name, value),
            }
        }
        row.0.splice(..0, shadows);
        Ok(row)
    }

    /// Merges the results of all slots, and runs the remaining steps.
    pub fn finish(&self, partials: Vec<Partial>, allowance: &mut Allowance<'_>) -> Result<Table, Error> {
        let nearest = partials.first().and_then(|partial| partial.nearest);
        let (stage, steps) = self.stages(nearest);
        let mut collected = Collected::default();
        partials.into_iter().for_each(|partial| stage.merge(&mut collected, partial.collected));
        let (mut rows, mut total) = stage.finish(collected);
        if let Some(count) = nearest {
            rows.truncate(count);
            total = rows.len();
        }
        Table::after(steps, total, rows, allowance)
    }
}
