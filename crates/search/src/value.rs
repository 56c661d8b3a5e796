//! The values in the rows of a result, their order, and their replies.

use std::cmp::Ordering;

use bytes::Bytes;
use resp::Reply;

use crate::{
    codec::{wire, wire_variants},
    words::parse_number,
};

/// The significant digits with which a number that is no integer is printed.
const DIGITS: i32 = 12;

/// A value of a row. Values of different kinds sort in the order of these variants.
#[derive(Debug, Clone, Default)]
pub enum Value {
    #[default]
    Null,
    Number(f64),
    Text(Bytes),
    List(Vec<Value>),
    Row(Row),
}

/// The named values of one document or group, in the order in which they were first set.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Row(pub Vec<(Bytes, Value)>);

wire_variants!(Value { 1 => Number, 2 => Text, 3 => List, 4 => Row; 0 => Null });
wire!(Row { 0 });

impl Row {
    pub fn find(&self, name: &[u8]) -> Option<&Value> {
        self.0.iter().find(|(own, _)| own == name).map(|(_, value)| value)
    }

    pub fn get(&self, name: &[u8]) -> &Value {
        self.find(name).unwrap_or(&Value::Null)
    }

    pub fn set(&mut self, name: &Bytes, value: Value) {
        match self.0.iter_mut().find(|(own, _)| own == name) {
            Some((_, old)) => *old = value,
            None => self.0.push((name.clone(), value)),
        }
    }

    /// Removes the first value of a name that has two.
    pub fn unshadow(&mut self, name: &[u8]) {
        let mut positions = (0..self.0.len()).filter(|at| self.0[*at].0 == name);
        if let Some((first, _)) = positions.next().zip(positions.next()) {
            self.0.remove(first);
        }
    }

    /// Returns the approximate memory of the row, in bytes.
    pub fn bytes(&self) -> usize {
        self.0.iter().map(|(name, value)| size_of_val(name) + name.len() + value.bytes()).sum()
    }

    pub fn into_reply(self) -> Reply {
        Reply::Map(self.0.into_iter().map(|(name, value)| (Reply::Bulk(name), value.into_reply())).collect())
    }
}

/// Prints an integer in full, and any other number like `%.12g` in C.
pub fn print_number(number: f64) -> String {
    if !number.is_finite() {
        return number.to_string().to_lowercase();
    }
    if number.fract() == 0.0 && number.abs() < i64::MAX as f64 {
        return (number as i64).to_string();
    }
    let trimmed = |digits: &str| match digits.contains('.') {
        true => digits.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => digits.to_owned(),
    };
    let scientific = format!("{number:.*e}", DIGITS as usize - 1);
    let (digits, exponent) = scientific.split_once('e').expect("the format has an exponent");
    match exponent.parse().expect("an exponent is an integer") {
        exponent @ -4..DIGITS => trimmed(&format!("{number:.*}", (DIGITS - 1 - exponent) as usize)),
        exponent => format!("{}e{exponent:+03}", trimmed(digits)),
    }
}

impl Value {
    pub fn text(text: impl Into<Bytes>) -> Self {
        Self::Text(text.into())
    }

    pub fn bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Null | Self::Number(_) => 0,
                Self::Text(text) => text.len(),
                Self::List(values) => values.iter().map(Self::bytes).sum(),
                Self::Row(row) => row.bytes(),
            }
    }

    pub fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }

    /// Returns the number that the value is, or that its text spells.
    pub fn number(&self) -> Option<f64> {
        match self {
            Self::Number(number) => Some(*number),
            Self::Text(text) => parse_number(text),
            Self::Null | Self::List(_) | Self::Row(_) => None,
        }
    }

    /// Returns a text as it is, and a number as it is printed.
    pub fn printed(&self) -> Option<Bytes> {
        match self {
            Self::Number(number) => Some(print_number(*number).into()),
            Self::Text(text) => Some(text.clone()),
            Self::Null | Self::List(_) | Self::Row(_) => None,
        }
    }

    pub fn is_true(&self) -> bool {
        match self {
            Self::Null => false,
            Self::Number(number) => *number != 0.0,
            Self::Text(text) => !text.is_empty(),
            Self::List(values) => !values.is_empty(),
            Self::Row(_) => true,
        }
    }

    /// Compares two sort keys. A missing one comes last in either direction.
    pub fn order(&self, other: &Self, is_descending: bool) -> Ordering {
        let by_value = if is_descending { other.cmp(self) } else { self.cmp(other) };
        self.is_null().cmp(&other.is_null()).then(by_value)
    }

    pub fn into_reply(self) -> Reply {
        match self {
            Self::List(values) => Reply::Array(values.into_iter().map(Self::into_reply).collect()),
            Self::Row(row) => row.into_reply(),
            other => other.printed().map_or(Reply::Null, Reply::Bulk),
        }
    }

    fn kind(&self) -> u8 {
        match self {
            Self::Null => 0,
            Self::Number(_) => 1,
            Self::Text(_) => 2,
            Self::List(_) => 3,
            Self::Row(_) => 4,
        }
    }
}

impl From<bool> for Value {
    fn from(is_true: bool) -> Self {
        Self::Number(is_true.into())
    }
}

impl Ord for Value {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            // Adding zero turns -0 into 0.
            (Self::Number(a), Self::Number(b)) => (a + 0.0).total_cmp(&(b + 0.0)),
            (Self::Text(a), Self::Text(b)) => a.cmp(b),
            (Self::List(a), Self::List(b)) => a.cmp(b),
            (Self::Row(a), Self::Row(b)) => a.cmp(b),
            _ => self.kind().cmp(&other.kind()),
        }
    }
}

impl PartialOrd for Value {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Value {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_printed_with_twelve_digits_and_integers_in_full() {
        for (number, printed) in [
            (13f64.sqrt(), "3.60555127546"),
            (-0.25, "-0.25"),
            (-0.0, "0"),
            (5.960464477539063e-8, "5.96046447754e-08"),
            (0.000123, "0.000123"),
            (99.9999999999999, "100"),
            (6373878785249699840.0, "6373878785249699840"),
            (1e300, "1e+300"),
            (f64::NEG_INFINITY, "-inf"),
            (f64::NAN, "nan"),
        ] {
            assert_eq!(print_number(number), printed);
        }
    }
}
