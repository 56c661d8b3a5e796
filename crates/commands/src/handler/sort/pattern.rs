//! The BY and GET patterns of SORT, which map an element to a key or to a hash field.

use bytes::Bytes;
use datatypes::{Elements, ReadView, Slot, Type, slot_of};

use super::super::reader;
use crate::{CommandError, Cx};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pattern<'a> {
    /// The pattern `#` yields the element itself.
    Element,
    /// A pattern without `*` yields no value for any element.
    Constant,
    /// The pattern yields the key `before + element + behind`, or the hash field `field` of that key.
    Key { before: &'a [u8], after: &'a [u8], field: Option<&'a [u8]> },
}

impl<'a> Pattern<'a> {
    pub fn parse(text: &'a [u8]) -> Self {
        if text == b"#" {
            return Self::Element;
        }
        let Some(star) = text.iter().position(|&byte| byte == b'*') else { return Self::Constant };
        let before = &text[..star];
        let rest = &text[star + 1..];
        let arrow = rest.windows(2).position(|pair| pair == b"->").filter(|at| at + 2 < rest.len());
        match arrow {
            Some(at) => Self::Key { before, after: &rest[..at], field: Some(&rest[at + 2..]) },
            None => Self::Key { before, after: rest, field: None },
        }
    }

    /// Returns true if every key that the pattern can produce is in `slot`, which requires a hash tag before
    /// the `*`.
    pub fn stays_in(&self, slot: Slot) -> bool {
        match self {
            Self::Element | Self::Constant => true,
            Self::Key { before, .. } => has_tag(before) && slot_of(before) == slot,
        }
    }

    /// Returns the string or hash field value that the pattern yields for `element`, if it exists.
    pub fn lookup(
        &self,
        kv: &mut dyn ReadView,
        element: &Bytes,
        cx: &Cx,
    ) -> Result<Option<Bytes>, CommandError> {
        let (key, field) = match self {
            Self::Element => return Ok(Some(element.clone())),
            Self::Constant => return Ok(None),
            Self::Key { before, after, field } => ([before, &element[..], after].concat(), field),
        };
        let Some(record) = reader(kv, cx).lookup(&key)? else { return Ok(None) };
        match (field, record.kind) {
            (None, Type::String) => Ok(Some(reader(kv, cx).string(record, &key)?)),
            (Some(field), Type::Hash) => {
                Ok(Elements::of(&record, cx.db, &key)?.at(cx.now_ms)?.get(kv, field)?)
            }
            _ => Ok(None),
        }
    }
}

/// Returns true if `text` contains a hash tag: a first `{` and a later `}` with at least one byte between
/// them.
fn has_tag(text: &[u8]) -> bool {
    let after = text.iter().position(|&byte| byte == b'{').map(|at| &text[at + 1..]);
    let tag = after.and_then(|after| after.iter().position(|&byte| byte == b'}'));
    tag.is_some_and(|len| len > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_read_as_redis_does() {
        let key = |before: &'static str, after: &'static str, field: Option<&'static str>| Pattern::Key {
            before: before.as_bytes(),
            after: after.as_bytes(),
            field: field.map(str::as_bytes),
        };
        for (text, pattern) in [
            ("#", Pattern::Element),
            ("nosort", Pattern::Constant),
            ("#x", Pattern::Constant),
            ("a->b", Pattern::Constant),
            ("*", key("", "", None)),
            ("w_*", key("w_", "", None)),
            ("w_*_*", key("w_", "_*", None)),
            ("h*->f", key("h", "", Some("f"))),
            ("h->*x->f->g", key("h->", "x", Some("f->g"))),
            ("x*->", key("x", "->", None)),
        ] {
            assert_eq!(Pattern::parse(text.as_bytes()), pattern, "{text}");
        }
    }

    #[test]
    fn only_a_tag_before_the_element_keeps_the_slot() {
        let slot = slot_of(b"{k}1");
        for (text, stays) in [
            ("{k}w_*", true),
            ("a{k}*->f", true),
            ("#", true),
            ("nosort", true),
            ("{k*}", false),
            ("*{k}", false),
            ("{}{k}*", false),
            ("{j}*", false),
            ("w_*", false),
        ] {
            assert_eq!(Pattern::parse(text.as_bytes()).stays_in(slot), stays, "{text}");
        }
    }
}
