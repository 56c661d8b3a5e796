//! The in-memory representation of a JSON value.

use indexmap::IndexMap;

/// The fields of a JSON object, in insertion order.
pub type Fields = IndexMap<Box<str>, Json>;

/// A JSON value. Integers and floats are kept distinct, according to how they were written.
#[derive(Debug, Clone, PartialEq)]
pub enum Json {
    Null,
    Bool(bool),
    Int(i64),
    /// An integer greater than `i64::MAX`.
    Big(u64),
    /// A finite floating-point number.
    Float(f64),
    String(String),
    Array(Vec<Json>),
    Object(Box<Fields>),
}

impl Json {
    /// Returns the name of the value's type as JSON.TYPE replies it.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Bool(_) => "boolean",
            Self::Int(_) | Self::Big(_) => "integer",
            Self::Float(_) => "number",
            Self::String(_) => "string",
            Self::Array(_) => "array",
            Self::Object(_) => "object",
        }
    }

    pub fn is_bool(&self) -> bool {
        matches!(self, Self::Bool(_))
    }

    pub fn is_number(&self) -> bool {
        self.number().is_some()
    }

    pub fn is_string(&self) -> bool {
        matches!(self, Self::String(_))
    }

    pub fn is_array(&self) -> bool {
        matches!(self, Self::Array(_))
    }

    pub fn is_object(&self) -> bool {
        matches!(self, Self::Object(_))
    }

    /// Returns a numeric value as the nearest `f64`, or `None` if the value is not a number.
    pub fn number(&self) -> Option<f64> {
        match *self {
            Self::Int(number) => Some(number as f64),
            Self::Big(number) => Some(number as f64),
            Self::Float(number) => Some(number),
            _ => None,
        }
    }

    /// Returns true if the value is an empty array or an empty object.
    pub fn is_empty(&self) -> bool {
        match self {
            Self::Array(items) => items.is_empty(),
            Self::Object(fields) => fields.is_empty(),
            _ => false,
        }
    }

    /// Returns the nesting depth of arrays and objects in the value; 0 for a scalar.
    pub fn depth(&self) -> usize {
        match self {
            Self::Array(items) => 1 + items.iter().map(Self::depth).max().unwrap_or_default(),
            Self::Object(fields) => 1 + fields.values().map(Self::depth).max().unwrap_or_default(),
            _ => 0,
        }
    }

    /// Estimates the memory, in bytes, of a reply that represents this value as nested RESP elements. Stops
    /// counting once the estimate exceeds `limit`.
    pub fn reply_bytes(&self, limit: usize) -> usize {
        const PART: usize = 64;
        let mut bytes = PART;
        match self {
            Self::String(text) => bytes += text.len(),
            Self::Array(items) => {
                for item in items {
                    bytes += item.reply_bytes(limit.saturating_sub(bytes));
                    if bytes > limit {
                        break;
                    }
                }
            }
            Self::Object(fields) => {
                for (name, field) in fields.iter() {
                    bytes += PART + name.len() + field.reply_bytes(limit.saturating_sub(bytes));
                    if bytes > limit {
                        break;
                    }
                }
            }
            _ => {}
        }
        bytes
    }

    /// Returns the memory, in bytes, that RedisJSON would use for this value if it had been parsed in one
    /// piece.
    pub fn memory_bytes(&self) -> usize {
        WORD_BYTES + self.allocated_bytes()
    }

    /// Returns the heap bytes that RedisJSON would allocate for this value, excluding the word that holds or
    /// points to it.
    fn allocated_bytes(&self) -> usize {
        let room = |len: usize| len.next_power_of_two().max(ROOM_MIN);
        match self {
            Self::Null | Self::Bool(_) => 0,
            Self::Int(-128..384) => 0,
            Self::Int(-0x80_0000..0x80_0000) => 4,
            Self::Int(_) | Self::Big(_) | Self::Float(_) => 2 * WORD_BYTES,
            Self::String(text) => text.len(),
            Self::Array(items) if items.is_empty() => 0,
            Self::Array(items) => {
                let inside: usize = items.iter().map(Self::allocated_bytes).sum();
                inside + (room(items.len()) + 2) * WORD_BYTES
            }
            Self::Object(fields) if fields.is_empty() => 0,
            Self::Object(fields) => {
                let inside: usize =
                    fields.iter().map(|(name, value)| name.len() + value.allocated_bytes()).sum();
                inside + (3 * room(fields.len()) + 2) * WORD_BYTES
            }
        }
    }
}

const WORD_BYTES: usize = 8;
/// The minimum capacity of a non-empty array or object in RedisJSON. The capacity grows by doubling.
const ROOM_MIN: usize = 4;
