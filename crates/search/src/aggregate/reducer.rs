//! The reducers of GROUPBY. The state of each can be merged with that of the same group of rows in other slots.

use std::collections::BTreeSet;

use bytes::Bytes;
use twox_hash::XxHash3_64;

use super::Order;
use crate::{
    codec::wire,
    error::Error,
    request::property,
    value::{Row, Value},
    words::Words,
};

#[derive(Debug, Clone)]
enum Function {
    Count,
    CountDistinct,
    Sum,
    Mean,
    Deviation,
    Min,
    Max,
    Quantile(f64),
    ToList,
    First(Order),
    Sample(usize),
    Collect(Collect),
}

/// The options of COLLECT.
#[derive(Debug, Clone, Default)]
struct Collect {
    /// The properties that are kept of each row, unless all are.
    fields: Option<Vec<Bytes>>,
    is_distinct: bool,
    order: Order,
    limit: Option<(usize, usize)>,
}

#[derive(Debug, Clone)]
pub struct Reducer {
    function: Function,
    property: Bytes,
    /// The name of the result.
    pub alias: Bytes,
}

/// The part of one reducer's result that follows from some rows.
#[derive(Debug, Clone, Default)]
pub struct State {
    /// The number of rows for COUNT, and otherwise that of the numbers.
    count: f64,
    sum: f64,
    /// The sum of the squares of the numbers' differences from their mean.
    squares: f64,
    distinct: BTreeSet<Value>,
    kept: Vec<Kept>,
}

/// A value that may become the result, after the keys by which it is chosen, and the number of its row, which breaks ties.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Kept {
    keys: Vec<Value>,
    row_number: u64,
    value: Value,
}

wire!(State { count, sum, squares, distinct, kept });
wire!(Kept { keys, row_number, value });

impl State {
    pub fn bytes(&self) -> usize {
        let kept = self.kept.iter().flat_map(|kept| kept.keys.iter().chain([&kept.value]));
        size_of::<Self>() + self.distinct.iter().chain(kept).map(Value::bytes).sum::<usize>()
    }
}

impl Collect {
    fn parse(words: &mut Words<'_>) -> Result<Self, Error> {
        let mut collect = Self::default();
        while let Some(option) = words.option() {
            match &*option {
                "FIELDS" if words.has("*") => {}
                "FIELDS" => {
                    let names =
                        words.counted()?.rest().iter().map(|name| property(Bytes::copy_from_slice(name)));
                    collect.fields = Some(Vec::from_iter(names)).filter(|names| names[..] != ["*"]);
                }
                "DISTINCT" => collect.is_distinct = true,
                "SORTBY" => collect.order = Order::parse(&mut words.counted()?)?,
                "LIMIT" => collect.limit = Some((words.count()?, words.count()?)),
                _ => return Err(words.unknown()),
            }
        }
        Ok(collect)
    }
}

impl Reducer {
    /// Parses what follows REDUCE.
    pub fn parse(words: &mut Words<'_>) -> Result<Self, Error> {
        let name = words.option().ok_or_else(|| words.bad("the name of a reducer"))?;
        let unsupported = words.unsupported();
        let mut arguments = words.counted()?;
        let parts =
            Vec::from_iter(arguments.rest().iter().map(|word| word.strip_prefix(b"@").unwrap_or(word)));
        let generated =
            [b"__generated_alias", name.as_bytes(), &parts.join(&b',')].concat().to_ascii_lowercase();
        let own =
            if matches!(&*name, "COUNT" | "COLLECT") { Bytes::new() } else { property(arguments.bytes()?) };
        let function = match &*name {
            "COUNT" => Function::Count,
            "COUNT_DISTINCT" | "COUNT_DISTINCTISH" => Function::CountDistinct,
            "SUM" => Function::Sum,
            "AVG" => Function::Mean,
            "STDDEV" => Function::Deviation,
            "MIN" => Function::Min,
            "MAX" => Function::Max,
            "QUANTILE" => match arguments.number()? {
                partial @ 0.0..=1.0 => Function::Quantile(partial),
                _ => return Err(arguments.bad("a number from 0 to 1")),
            },
            "TOLIST" => Function::ToList,
            "FIRST_VALUE" if arguments.has("BY") => Function::First(Order::parse(&mut arguments)?),
            "FIRST_VALUE" => Function::First(Order::default()),
            "RANDOM_SAMPLE" => Function::Sample(arguments.count()?),
            "COLLECT" => Function::Collect(Collect::parse(&mut arguments)?),
            _ => return Err(unsupported),
        };
        arguments.end()?;
        Ok(Self {
            function,
            property: own,
            alias: if words.has("AS") { words.bytes()? } else { generated.into() },
        })
    }

    /// Returns the names of the properties that the reducer reads.
    pub fn properties(&self) -> Vec<Bytes> {
        match &self.function {
            Function::Count => Vec::new(),
            Function::First(order) => order.properties().chain([self.property.clone()]).collect(),
            Function::Collect(it) => {
                it.order.properties().chain(it.fields.iter().flatten().cloned()).collect()
            }
            _ => vec![self.property.clone()],
        }
    }

    /// Returns about the most bytes by which a row makes a state grow.
    pub fn bytes_kept_of(&self, row: &Row) -> usize {
        let bytes_of = |name: &Bytes| row.get(name).bytes();
        match &self.function {
            Function::Count | Function::Sum | Function::Mean | Function::Deviation => 0,
            Function::Collect(Collect { fields: None, order, .. }) => order.bytes_of(row) + row.bytes(),
            Function::Collect(Collect { fields: Some(names), order, .. }) => {
                order.bytes_of(row) + names.iter().map(|name| name.len() + bytes_of(name)).sum::<usize>()
            }
            Function::First(order) => order.bytes_of(row) + bytes_of(&self.property),
            _ => 2 * bytes_of(&self.property),
        }
    }

    /// Adds one row, which has this number among all.
    pub fn add(&self, state: &mut State, row: &Row, row_number: u64) {
        let value = row.get(&self.property);
        let number = value.number();
        let keep = |keys, value| State { kept: vec![Kept { keys, row_number, value }], ..State::default() };
        let own = match &self.function {
            Function::Count => State { count: 1.0, ..State::default() },
            Function::Collect(Collect { fields, order, .. }) => {
                let found = |name: &Bytes| Some((name.clone(), row.find(name)?.clone()));
                let row_kept = fields
                    .as_ref()
                    .map_or_else(|| row.clone(), |it| Row(it.iter().filter_map(found).collect()));
                keep(order.keys(row), Value::Row(row_kept))
            }
            Function::First(order) => keep(order.keys(row), value.clone()),
            _ if value.is_null() => return,
            Function::ToList if let Value::List(values) = value => {
                return state.distinct.extend(values.iter().cloned());
            }
            Function::CountDistinct | Function::ToList => return state.distinct.extend([value.clone()]),
            Function::Sample(_) => {
                let chance = XxHash3_64::oneshot(&row_number.to_le_bytes());
                keep(vec![Value::Number(chance as f64)], value.clone())
            }
            Function::Min | Function::Max => {
                let value = number.map_or(value.clone(), Value::Number);
                // A value that is not a number is the result only if there is no number.
                let is_late = number.is_some() == matches!(self.function, Function::Max);
                keep(vec![Value::Number(u8::from(is_late).into()), value.clone()], value)
            }
            _ if number.is_none() => return,
            Function::Quantile(_) => {
                let value = Value::Number(number.unwrap_or_default());
                keep(vec![value.clone()], value)
            }
            Function::Sum | Function::Mean | Function::Deviation => {
                State { count: 1.0, sum: number.unwrap_or_default(), ..State::default() }
            }
        };
        self.merge(state, own);
    }

    /// Adds the state of later rows.
    pub fn merge(&self, state: &mut State, mut other: State) {
        if state.count > 0.0 && other.count > 0.0 {
            // This is the parallel algorithm of Chan, Golub and LeVeque.
            let difference = other.sum / other.count - state.sum / state.count;
            state.squares +=
                difference * difference * state.count * other.count / (state.count + other.count);
        }
        state.count += other.count;
        state.sum += other.sum;
        state.squares += other.squares;
        state.distinct.extend(other.distinct);
        state.kept.append(&mut other.kept);
        if self.kept_max().is_some_and(|most| state.kept.len() / 2 > most) {
            self.choose(&mut state.kept);
        }
    }

    /// Returns the most kept values that the result needs.
    fn kept_max(&self) -> Option<usize> {
        match &self.function {
            Function::Min | Function::Max | Function::First(_) => Some(1),
            Function::Sample(size) => Some(*size),
            Function::Collect(collect) => collect.limit.map(|(offset, count)| offset.saturating_add(count)),
            _ => None,
        }
    }

    /// Sorts the kept values, and drops those that cannot be part of the result.
    fn choose(&self, kept: &mut Vec<Kept>) {
        match &self.function {
            Function::First(order) | Function::Collect(Collect { order, .. }) => {
                kept.sort_by(|a, b| order.compare(&a.keys, &b.keys).then(a.row_number.cmp(&b.row_number)))
            }
            Function::Max => kept.sort_by(|a, b| b.cmp(a)),
            _ => kept.sort(),
        }
        if matches!(self.function, Function::Collect(Collect { is_distinct: true, .. })) {
            let mut seen = BTreeSet::new();
            kept.retain(|kept| seen.insert(kept.value.clone()));
        }
        kept.truncate(self.kept_max().unwrap_or(usize::MAX));
    }

    pub fn finish(&self, State { count, sum, squares, distinct, mut kept }: State) -> Value {
        self.choose(&mut kept);
        let values = |skipped: usize, kept: Vec<Kept>| kept.into_iter().skip(skipped).map(|kept| kept.value);
        match &self.function {
            Function::Count => Value::Number(count),
            Function::CountDistinct => Value::Number(distinct.len() as f64),
            Function::Sum => Value::Number(sum),
            Function::Mean => Value::Number(sum / count),
            Function::Deviation => {
                Value::Number(if count > 1.0 { (squares / (count - 1.0)).sqrt() } else { 0.0 })
            }
            Function::Quantile(partial) => {
                values(((partial * kept.len() as f64).ceil() as usize).saturating_sub(1), kept)
                    .next()
                    .unwrap_or_default()
            }
            Function::ToList => Value::List(distinct.into_iter().collect()),
            Function::Min | Function::Max | Function::First(_) => values(0, kept).next().unwrap_or_default(),
            Function::Sample(_) => Value::List(values(0, kept).collect()),
            Function::Collect(collect) => {
                Value::List(values(collect.limit.map_or(0, |(offset, _)| offset), kept).collect())
            }
        }
    }
}
