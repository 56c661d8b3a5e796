//! The steps of an aggregation, and the stages in which rows pass them.
//!
//! A stage applies the steps that take one row at a time, and collects the rows for the next step that needs all of them. Each
//! group of slots runs the first stage, and their collections are merged.

use std::{cmp::Ordering, collections::BTreeMap};

use bytes::Bytes;

use super::reducer::{Reducer, State};
use crate::{
    budget::Budget,
    codec::wire,
    error::{Error, check_limit},
    expression::Expression,
    request::{ROWS_MAX, property},
    value::{Row, Value},
    words::Words,
};

/// The most groups that one row may belong to, because its properties are lists.
const GROUPS_PER_ROW_MAX: usize = 10_000;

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

    pub fn properties(&self) -> impl Iterator<Item = Bytes> {
        self.0.iter().map(|(name, _)| name.clone())
    }

    pub fn keys(&self, row: &Row) -> Vec<Value> {
        self.0.iter().map(|(name, _)| row.get(name).clone()).collect()
    }

    pub fn compare(&self, a: &[Value], b: &[Value]) -> Ordering {
        let orders =
            self.0.iter().zip(a.iter().zip(b)).map(|((_, is_descending), (a, b))| a.order(b, *is_descending));
        orders.fold(Ordering::Equal, Ordering::then)
    }
}

#[derive(Debug, Clone)]
pub enum Step {
    Apply(Expression, Bytes),
    Filter(Expression),
    Group(Vec<Bytes>, Vec<Reducer>),
    /// The rows are sorted, and `count` of them are kept after the first `offset`. A LIMIT alone has an empty order.
    Arrange {
        order: Order,
        offset: usize,
        count: usize,
    },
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
}

wire!(Placed { place, row });
wire!(Collected { total, rows, groups });

/// The steps that take one row at a time, and the one after them.
#[derive(Clone, Copy)]
pub struct Stage<'a> {
    each: &'a [Step],
    last: Option<&'a Step>,
}

impl<'a> Stage<'a> {
    /// Returns the first stage of these steps, and the steps that follow it.
    pub fn first_of(steps: &'a [Step]) -> (Self, &'a [Step]) {
        let count = steps.iter().take_while(|step| matches!(step, Step::Apply(..) | Step::Filter(_))).count();
        (Self { each: &steps[..count], last: steps.get(count) }, steps.get(count + 1..).unwrap_or_default())
    }

    /// Returns true if the number of rows can differ from that before the stage, whatever LIMIT keeps.
    pub fn recounts(&self) -> bool {
        self.each.iter().chain(self.last).any(|step| matches!(step, Step::Filter(_) | Step::Group(..)))
    }

    pub fn add(
        &self,
        collected: &mut Collected,
        mut placed: Placed,
        budget: &mut Budget<'_>,
    ) -> Result<(), Error> {
        for step in self.each {
            match step {
                Step::Apply(expression, name) => {
                    budget.spend(expression.work)?;
                    let value = expression.evaluate(&placed.row)?;
                    placed.row.set(name, value);
                }
                Step::Filter(expression) => {
                    budget.spend(expression.work)?;
                    if !expression.evaluate(&placed.row)?.is_true() {
                        return Ok(());
                    }
                }
                Step::Group(..) | Step::Arrange { .. } => unreachable!("such a step ends its stage"),
            }
        }
        collected.total += 1;
        match self.last {
            Some(Step::Group(properties, reducers)) => {
                for key in keys_of(properties, &placed.row)? {
                    budget.spend(1 + key.len() + reducers.len())?;
                    let states =
                        collected.groups.entry(key).or_insert_with(|| vec![State::default(); reducers.len()]);
                    reducers
                        .iter()
                        .zip(states)
                        .for_each(|(reducer, state)| reducer.add(state, &placed.row, placed.place.1));
                }
            }
            Some(Step::Arrange { order, offset, count }) => {
                collected.rows.push((order.keys(&placed.row), placed));
                if collected.rows.len() / 2 > offset.saturating_add(*count) {
                    self.arrange(collected);
                }
            }
            _ => collected.rows.push((Vec::new(), placed)),
        }
        check_limit(collected.rows.len() / 2 + collected.groups.len(), ROWS_MAX, "rows in an aggregation")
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
        let Collected { total, rows, groups } = collected;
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

/// Returns the keys of the groups of a row: one for each combination of the elements of those properties that are lists.
fn keys_of(properties: &[Bytes], row: &Row) -> Result<Vec<Vec<Value>>, Error> {
    let mut keys = vec![Vec::new()];
    for name in properties {
        let values = match row.get(name) {
            Value::List(values) if values.is_empty() => &[Value::Null],
            Value::List(values) => &values[..],
            value => std::slice::from_ref(value),
        };
        check_limit(keys.len() * values.len(), GROUPS_PER_ROW_MAX, "groups for one row")?;
        keys = keys
            .iter()
            .flat_map(|key| values.iter().map(|value| [&key[..], std::slice::from_ref(value)].concat()))
            .collect();
    }
    Ok(keys)
}
