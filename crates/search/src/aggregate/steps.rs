//! The steps of an aggregation, and the stages in which rows pass them.
//!
//! A stage applies the steps that take one row at a time, and collects the rows for the next step that needs all of them. Each
//! group of slots runs the first stage, and their collections are merged.

use std::{cmp::Ordering, collections::BTreeMap};

use bytes::Bytes;

use super::reducer::{Reducer, State};
use crate::{
    allowance::{Allowance, BYTES_PER_WORK},
    codec::wire,
    error::{Error, check_limit},
    expression::Expression,
    request::{ROWS_MAX, property},
    value::{Row, Value},
    words::Words,
};

/// The most groups that one row may belong to, because its properties are lists.
const GROUPS_PER_ROW_MAX: usize = 10_000;
/// The least growth of the collected bytes after which they are measured again.
const UNMEASURED_BYTES: usize = 1 << 20;
/// The comparisons of two names that count as one unit of work.
const NAMES_PER_WORK: usize = 64;

/// The properties by which rows are sorted, each with true if it descends.
#[derive(Debug, Clone, Default)]
pub struct Order(Vec<(Bytes, bool)>);

impl Order {
    pub fn parse(words: &mut Words<'_>) -> Result<Self, Error> {
        let mut order = Vec::new();
        while !words.is_empty() {
            order.push((property(words.bytes()?), !words.has("ASC") && words.has("DESC")));
        }
        Ok(Self(order))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn properties(&self) -> impl Iterator<Item = Bytes> {
        self.0.iter().map(|(name, _)| name.clone())
    }

    pub fn keys(&self, row: &Row) -> Vec<Value> {
        self.0.iter().map(|(name, _)| row.get(name).clone()).collect()
    }

    /// Returns the bytes of a row's sort keys.
    pub fn bytes_of(&self, row: &Row) -> usize {
        self.0.iter().map(|(name, _)| row.get(name).bytes()).sum()
    }

    pub fn compare(&self, a: &[Value], b: &[Value]) -> Ordering {
        let mut orders =
            self.0.iter().zip(a.iter().zip(b)).map(|((_, is_descending), (a, b))| a.order(b, *is_descending));
        orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
    }
}

#[derive(Debug, Clone)]
pub enum Step {
    Apply(Expression, Bytes),
    Filter(Expression),
    /// The normalised values that shadow these properties are dropped, so that later steps see what LOAD has read.
    Reveal(Vec<Bytes>),
    Group(Vec<Bytes>, Vec<Reducer>),
    /// The rows are sorted, and `count` of them are kept after the first `offset`. A LIMIT alone has an empty order.
    Arrange {
        order: Order,
        offset: usize,
        count: usize,
    },
}

impl Step {
    /// Returns the most times that the step looks up a name in one row.
    fn lookups(&self) -> usize {
        match self {
            Self::Apply(expression, _) | Self::Filter(expression) => expression.terms,
            Self::Reveal(names) => names.len(),
            Self::Group(properties, reducers) => {
                properties.len() + reducers.iter().map(|reducer| reducer.properties().len()).sum::<usize>()
            }
            Self::Arrange { order, .. } => order.0.len(),
        }
    }
}

/// A row, with what places it among the others: its distance for KNN, and then the number of its document or group.
#[derive(Debug, Clone)]
pub struct Placed {
    pub place: (Value, u64),
    pub row: Row,
}

/// The rows that a stage has collected.
#[derive(Debug, Clone, Default)]
pub struct Collected {
    /// The number of rows that have passed the filters.
    total: usize,
    /// The rows, each with its sort keys, unless the stage ends with GROUPBY.
    rows: Vec<(Vec<Value>, Placed)>,
    groups: BTreeMap<Vec<Value>, Vec<State>>,
    /// The bytes at the last measurement, and those that were offered since, of which some may not have been kept.
    measured: usize,
    offered: usize,
}

wire!(Placed { place, row });
wire!(Collected { total, rows, groups, measured, offered });

fn bytes_of(values: &[Value]) -> usize {
    values.iter().map(Value::bytes).sum()
}

impl Collected {
    /// Makes sure that there is room for `bytes` more, beside a `row` that is on its way. Measuring takes amortised constant time.
    fn offer(&mut self, bytes: usize, row: &Row, allowance: &mut Allowance<'_>) -> Result<(), Error> {
        allowance.spend(bytes / BYTES_PER_WORK)?;
        self.offered += bytes;
        if self.offered > UNMEASURED_BYTES + self.measured / 4 {
            let rows = self.rows.iter().map(|(keys, placed)| bytes_of(keys) + placed.row.bytes());
            let groups = self
                .groups
                .iter()
                .map(|(key, states)| bytes_of(key) + states.iter().map(State::bytes).sum::<usize>());
            (self.measured, self.offered) = (rows.chain(groups).sum::<usize>() + row.bytes() + bytes, 0);
            allowance.check_room(self.measured)?;
        }
        Ok(())
    }
}

/// The steps that take one row at a time, and the one after them.
#[derive(Clone, Copy)]
pub struct Stage<'a> {
    each: &'a [Step],
    last: Option<&'a Step>,
    lookups: usize,
}

impl<'a> Stage<'a> {
    /// Returns the first stage of these steps, and the steps that follow it.
    pub fn first_of(steps: &'a [Step]) -> (Self, &'a [Step]) {
        let count =
            steps.iter().take_while(|step| !matches!(step, Step::Group(..) | Step::Arrange { .. })).count();
        let lookups = steps.iter().take(count + 1).map(Step::lookups).sum();
        (
            Self { each: &steps[..count], last: steps.get(count), lookups },
            steps.get(count + 1..).unwrap_or_default(),
        )
    }

    /// Returns true if the number of rows can differ from that before the stage, whatever LIMIT keeps.
    pub fn recounts(&self) -> bool {
        self.each.iter().chain(self.last).any(|step| matches!(step, Step::Filter(_) | Step::Group(..)))
    }

    pub fn add(
        &self,
        collected: &mut Collected,
        mut placed: Placed,
        allowance: &mut Allowance<'_>,
    ) -> Result<(), Error> {
        allowance.spend(self.lookups * (placed.row.0.len() + self.each.len()) / NAMES_PER_WORK)?;
        for step in self.each {
            match step {
                Step::Apply(expression, name) => {
                    let value = expression.evaluate(&placed.row, allowance)?;
                    collected.offer(value.bytes(), &placed.row, allowance)?;
                    placed.row.set(name, value);
                }
                Step::Filter(expression) => {
                    if !expression.evaluate(&placed.row, allowance)?.is_true() {
                        return Ok(());
                    }
                }
                Step::Reveal(names) => names.iter().for_each(|name| placed.row.unshadow(name)),
                Step::Group(..) | Step::Arrange { .. } => unreachable!("such a step ends its stage"),
            }
        }
        collected.total += 1;
        let row = &placed.row;
        // Rows beyond a limit are dropped only when there are as many of them.
        let mut surplus_factor = 1;
        match self.last {
            Some(Step::Group(properties, reducers)) => {
                let values = Vec::from_iter(properties.iter().map(|name| elements_of(row.get(name))));
                let count = values.iter().fold(1usize, |count, values| count.saturating_mul(values.len()));
                check_limit(count, GROUPS_PER_ROW_MAX, "groups for one row")?;
                let kept: usize =
                    reducers.iter().map(|reducer| size_of::<State>() + reducer.bytes_kept_of(row)).sum();
                for number in 0..count {
                    let key = Vec::from_iter(combination(&values, number));
                    allowance.spend(1 + key.len() + reducers.len())?;
                    collected.offer(
                        key.iter().map(|value| value.bytes()).sum::<usize>() + kept,
                        row,
                        allowance,
                    )?;
                    let key = key.into_iter().cloned().collect();
                    let states =
                        collected.groups.entry(key).or_insert_with(|| vec![State::default(); reducers.len()]);
                    reducers
                        .iter()
                        .zip(states)
                        .for_each(|(reducer, state)| reducer.add(state, row, placed.place.1));
                }
            }
            Some(Step::Arrange { order, offset, count }) => {
                collected.offer(order.bytes_of(row) + row.bytes(), row, allowance)?;
                collected.rows.push((order.keys(row), placed));
                if collected.rows.len() / 2 > offset.saturating_add(*count) {
                    self.arrange(collected);
                }
                surplus_factor += 2 * usize::from(*count <= ROWS_MAX);
            }
            _ => {
                collected.offer(row.bytes(), row, allowance)?;
                collected.rows.push((Vec::new(), placed));
            }
        }
        check_limit(
            collected.rows.len() / surplus_factor + collected.groups.len(),
            ROWS_MAX,
            "rows in an aggregation",
        )
    }

    /// Sorts the rows, and drops those after the last one that is needed.
    pub fn arrange(&self, collected: &mut Collected) {
        let Some(Step::Arrange { order, offset, count }) = self.last else {
            return collected.rows.sort_by(|a, b| a.1.place.cmp(&b.1.place));
        };
        collected.rows.sort_by(|a, b| order.compare(&a.0, &b.0).then_with(|| a.1.place.cmp(&b.1.place)));
        collected.rows.truncate(offset.saturating_add(*count));
    }

    pub fn merge(&self, collected: &mut Collected, mut other: Collected) {
        collected.total += other.total;
        collected.rows.append(&mut other.rows);
        let Some(Step::Group(_, reducers)) = self.last else { return };
        for (key, others) in other.groups {
            let states =
                collected.groups.entry(key).or_insert_with(|| vec![State::default(); reducers.len()]);
            reducers
                .iter()
                .zip(states)
                .zip(others)
                .for_each(|((reducer, state), other)| reducer.merge(state, other));
        }
    }

    /// Returns the rows after the stage, and their number without its LIMIT.
    pub fn finish(&self, mut collected: Collected) -> (Vec<Row>, usize) {
        self.arrange(&mut collected);
        let Collected { total, rows, groups, .. } = collected;
        let Some(Step::Group(properties, reducers)) = self.last else {
            let offset = if let Some(Step::Arrange { offset, .. }) = self.last { *offset } else { 0 };
            return (rows.into_iter().skip(offset).map(|(_, placed)| placed.row).collect(), total);
        };
        let rows = Vec::from_iter(groups.into_iter().map(|(key, states)| {
            let reduced = reducers
                .iter()
                .zip(states)
                .map(|(reducer, state)| (reducer.alias.clone(), reducer.finish(state)));
            Row(properties.iter().cloned().zip(key).chain(reduced).collect())
        }));
        let total = rows.len();
        (rows, total)
    }
}

/// Returns the values by which a property puts its row into groups: the elements of a list, or else the one value.
fn elements_of(value: &Value) -> &[Value] {
    match value {
        Value::List(values) if values.is_empty() => &[Value::Null],
        Value::List(values) => values,
        value => std::slice::from_ref(value),
    }
}

/// Returns the combination with this number, among all that take one value from each list.
fn combination<'a>(lists: &[&'a [Value]], mut number: usize) -> impl Iterator<Item = &'a Value> {
    lists.iter().map(move |values| {
        let at = number % values.len();
        number /= values.len();
        &values[at]
    })
}
