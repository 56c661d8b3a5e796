//! Implements `cjson.decode`, which parses JSON into Lua values.
//!
//! Like lua-cjson, it treats a zero byte as the end of the input, and by default accepts `inf`, `nan` and hex
//! numbers.

use std::borrow::Cow;

use super::super::direct::{self, Done};
use super::super::{Failure, fail};
use super::settings::{DEPTH_MAX, Settings};
use crate::interrupt::Interrupter;
use crate::stack::Stack;

type Read<T> = std::result::Result<T, Failure>;

/// The length of a `\uXXXX` escape.
const ESCAPE_BYTES: usize = 6;

pub fn decode(stack: &mut Stack<'_>, settings: &Settings, interrupter: &Interrupter) -> Done {
    let text = direct::string(stack, "decode", 1)?;
    interrupter.charge_bytes(text.len());
    if text.len() >= 2 && (text[0] == 0 || text[1] == 0) {
        return fail("JSON parser does not support UTF-16 or UTF-32");
    }
    let mut parser = Parser { text: &text, at: 0, settings, interrupter, stack, open: Vec::new() };
    parser.document()?;
    let token = parser.next()?;
    match token.kind {
        Kind::End => Ok(()),
        _ => expected("the end", &token),
    }
}

enum Kind<'a> {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    Text(Cow<'a, [u8]>),
    Number(f64),
    Boolean(bool),
    Null,
    Colon,
    Comma,
    End,
    Error(&'static str),
}

struct Token<'a> {
    kind: Kind<'a>,
    at: usize,
}

struct Parser<'a, 's> {
    text: &'a [u8],
    at: usize,
    settings: &'a Settings,
    interrupter: &'a Interrupter,
    stack: &'a mut Stack<'s>,
    /// The stack of arrays and objects that enclose the next value, innermost last.
    open: Vec<Open>,
}

/// An array or object whose closing bracket has not been read yet. Its table, and an object's next key, are on the stack.
enum Open {
    Array { next: usize },
    Object,
}

fn expected<T>(what: &str, token: &Token<'_>) -> Read<T> {
    let found = match &token.kind {
        Kind::ObjectBegin => "T_OBJ_BEGIN",
        Kind::ObjectEnd => "T_OBJ_END",
        Kind::ArrayBegin => "T_ARR_BEGIN",
        Kind::ArrayEnd => "T_ARR_END",
        Kind::Text(_) => "T_STRING",
        Kind::Number(_) => "T_NUMBER",
        Kind::Boolean(_) => "T_BOOLEAN",
        Kind::Null => "T_NULL",
        Kind::Colon => "T_COLON",
        Kind::Comma => "T_COMMA",
        Kind::End => "T_END",
        Kind::Error(reason) => reason,
    };
    fail(format!("Expected {what} but found {found} at character {}", token.at + 1))
}

impl<'a> Parser<'a, '_> {
    /// Parses and pushes one complete JSON value. It is iterative, so deep nesting cannot overflow the stack.
    fn document(&mut self) -> Done {
        let mut next = Some(self.next()?);
        loop {
            next = match next {
                Some(token) => self.value(token)?,
                None if self.open.is_empty() => return Ok(()),
                None => self.attach()?,
            };
        }
    }

    /// Pushes the value that begins with `token`. For a non-empty array or object, opens it and returns the first token of its
    /// first element.
    fn value(&mut self, token: Token<'a>) -> Read<Option<Token<'a>>> {
        self.interrupter.step()?;
        match token.kind {
            Kind::Text(text) => self.stack.push_text(&text),
            Kind::Number(number) => self.stack.push_number(number),
            Kind::Boolean(yes) => self.stack.push_boolean(yes),
            Kind::Null => self.stack.push_null(),
            Kind::ObjectBegin => return self.object(),
            Kind::ArrayBegin => return self.array(),
            _ => return expected("value", &token),
        }
        Ok(None)
    }

    fn new_table(&mut self) -> Done {
        let depth = self.open.len() + 1;
        if depth > (self.settings.decode_depth.get() as usize).min(DEPTH_MAX) {
            return fail(format!("Found too many nested data structures ({depth}) at character {}", self.at));
        }
        self.stack.push_table(0, 0);
        Ok(())
    }

    fn object(&mut self) -> Read<Option<Token<'a>>> {
        self.new_table()?;
        let token = self.next()?;
        if matches!(token.kind, Kind::ObjectEnd) {
            return Ok(None);
        }
        self.key(token)
    }

    fn array(&mut self) -> Read<Option<Token<'a>>> {
        self.new_table()?;
        if self.settings.marks_arrays.get() != 0 {
            self.stack.push_table(0, 1);
            self.stack.push_boolean(true);
            self.stack.set_field(super::settings::ARRAY_MARK);
            self.stack.set_metatable();
        }
        let token = self.next()?;
        if matches!(token.kind, Kind::ArrayEnd) {
            return Ok(None);
        }
        self.open.push(Open::Array { next: 1 });
        Ok(Some(token))
    }

    /// Pushes an object's key, and returns the first token of its value.
    fn key(&mut self, token: Token<'a>) -> Read<Option<Token<'a>>> {
        let Kind::Text(key) = token.kind else { return expected("object key string", &token) };
        let colon = self.next()?;
        if !matches!(colon.kind, Kind::Colon) {
            return expected("colon", &colon);
        }
        self.stack.push_text(&key);
        self.open.push(Open::Object);
        self.next().map(Some)
    }

    /// Pops a value into the innermost open array or object. Returns the first token of its next value, unless it has ended.
    fn attach(&mut self) -> Read<Option<Token<'a>>> {
        let token = self.next()?;
        if let Some(Open::Array { next }) = self.open.pop() {
            self.stack.set_element(next);
            match token.kind {
                Kind::ArrayEnd => return Ok(None),
                Kind::Comma => self.open.push(Open::Array { next: next + 1 }),
                _ => return expected("comma or array end", &token),
            }
            return self.next().map(Some);
        }
        self.stack.set_pair();
        match token.kind {
            Kind::ObjectEnd => Ok(None),
            Kind::Comma => self.next().and_then(|token| self.key(token)),
            _ => expected("comma or object end", &token),
        }
    }

    /// Returns the byte `distance` bytes after the current position, or zero past the end.
    fn peek(&self, distance: usize) -> u8 {
        self.text.get(self.at + distance).copied().unwrap_or(0)
    }

    fn next(&mut self) -> Read<Token<'a>> {
        while matches!(self.peek(0), b' ' | b'\t' | b'\n' | b'\r') {
            self.at += 1;
        }
        let at = self.at;
        let kind = match self.peek(0) {
            0 => return Ok(Token { kind: Kind::End, at }),
            b'"' => return Ok(self.string(at)),
            b'-' | b'0'..=b'9' => return Ok(self.number(at)),
            b'{' => Kind::ObjectBegin,
            b'}' => Kind::ObjectEnd,
            b'[' => Kind::ArrayBegin,
            b']' => Kind::ArrayEnd,
            b':' => Kind::Colon,
            b',' => Kind::Comma,
            _ => return Ok(self.word(at)),
        };
        self.at += 1;
        Ok(Token { kind, at })
    }

    fn word(&mut self, at: usize) -> Token<'a> {
        let rest = &self.text[at..];
        let (kind, len) = if rest.starts_with(b"true") {
            (Kind::Boolean(true), 4)
        } else if rest.starts_with(b"false") {
            (Kind::Boolean(false), 5)
        } else if rest.starts_with(b"null") {
            (Kind::Null, 4)
        } else if self.settings.decode_invalid_numbers.get() != 0 && is_invalid_number(rest) {
            return self.number(at);
        } else {
            (Kind::Error("invalid token"), 0)
        };
        self.at += len;
        Token { kind, at }
    }

    fn number(&mut self, at: usize) -> Token<'a> {
        let rest = &self.text[at..];
        let refused = self.settings.decode_invalid_numbers.get() == 0 && is_invalid_number(rest);
        match read_number(rest).filter(|_| !refused) {
            Some((number, len)) => {
                self.at += len;
                Token { kind: Kind::Number(number), at }
            }
            None => Token { kind: Kind::Error("invalid number"), at },
        }
    }

    fn string(&mut self, at: usize) -> Token<'a> {
        self.at += 1;
        let rest = &self.text[self.at..];
        let plain = memchr::memchr3(0, b'"', b'\\', rest).unwrap_or(rest.len());
        let mut text = Cow::from(&rest[..plain]);
        self.at += plain;
        loop {
            match self.peek(0) {
                0 => return self.broken("unexpected end of string"),
                b'"' => break,
                b'\\' => {
                    if let Err(reason) = self.escape(text.to_mut()) {
                        return self.broken(reason);
                    }
                }
                byte => {
                    text.to_mut().push(byte);
                    self.at += 1;
                }
            }
        }
        self.at += 1;
        Token { kind: Kind::Text(text), at }
    }

    fn broken(&self, reason: &'static str) -> Token<'a> {
        Token { kind: Kind::Error(reason), at: self.at }
    }

    fn escape(&mut self, text: &mut Vec<u8>) -> Result<(), &'static str> {
        text.push(match self.peek(1) {
            byte @ (b'"' | b'\\' | b'/') => byte,
            b'b' => 0x08,
            b't' => b'\t',
            b'n' => b'\n',
            b'f' => 0x0C,
            b'r' => b'\r',
            b'u' => return self.unicode(text).ok_or("invalid unicode escape code"),
            _ => return Err("invalid escape code"),
        });
        self.at += 2;
        Ok(())
    }

    /// Decodes a `\u` escape with four hex digits, or a surrogate pair of two such escapes, and appends it as
    /// UTF-8.
    fn unicode(&mut self, text: &mut Vec<u8>) -> Option<()> {
        let (escapes, _) = self.text[self.at..].as_chunks::<ESCAPE_BYTES>();
        let character = char::decode_utf16(escapes.iter().map_while(code_unit)).next()?.ok()?;
        text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        self.at += ESCAPE_BYTES * character.len_utf16();
        Some(())
    }
}

/// Parses `\uXXXX` as a UTF-16 code unit.
fn code_unit(escape: &[u8; ESCAPE_BYTES]) -> Option<u16> {
    let digits = escape.strip_prefix(b"\\u")?;
    digits.iter().try_fold(0u16, |unit, &digit| Some(unit * 16 + char::from(digit).to_digit(16)? as u16))
}

/// Returns true if `text` begins with a number that C accepts but JSON does not, such as hex, `inf` or `nan`.
fn is_invalid_number(text: &[u8]) -> bool {
    let has_leading_zero = matches!(text, [b'0', b'0'..=b'9', ..] | [b'-', b'0', b'0'..=b'9', ..]);
    has_leading_zero
        || ["+", "0x", "-0x", "inf", "-inf", "nan", "-nan"].iter().any(|start| is_word(text, start))
}

fn is_word(text: &[u8], word: &str) -> bool {
    text.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word.as_bytes()))
}

/// Parses the number at the start of `text` as C's `strtod` does. Returns its value and its length in bytes.
fn read_number(text: &[u8]) -> Option<(f64, usize)> {
    let signed = usize::from(matches!(text.first(), Some(b'-' | b'+')));
    let sign = if text.first() == Some(&b'-') { -1.0 } else { 1.0 };
    let rest = &text[signed..];
    for (word, number) in [("infinity", f64::INFINITY), ("inf", f64::INFINITY), ("nan", f64::NAN)] {
        if is_word(rest, word) {
            return Some((sign * number, signed + word.len()));
        }
    }
    if is_word(rest, "0x") {
        let digits = count(&rest[2..], u8::is_ascii_hexdigit);
        if digits > 0 {
            let hex = rest[2..2 + digits].iter();
            let value = hex
                .fold(0.0, |sum, &digit| sum * 16.0 + f64::from(char::from(digit).to_digit(16).unwrap_or(0)));
            return Some((sign * value, signed + 2 + digits));
        }
    }
    let len = decimal_len(rest)?;
    let value = std::str::from_utf8(&rest[..len]).ok()?.parse::<f64>().ok()?;
    Some((sign * value, signed + len))
}

fn decimal_len(text: &[u8]) -> Option<usize> {
    let whole = count(text, u8::is_ascii_digit);
    let mut len = whole;
    let mut digits = whole;
    if text.get(len) == Some(&b'.') {
        let fraction = count(&text[len + 1..], u8::is_ascii_digit);
        digits += fraction;
        len += 1 + fraction;
    }
    if digits == 0 {
        return None;
    }
    if matches!(text.get(len), Some(b'e' | b'E')) {
        let signed = usize::from(matches!(text.get(len + 1), Some(b'-' | b'+')));
        let exponent = count(&text[len + 1 + signed..], u8::is_ascii_digit);
        if exponent > 0 {
            len += 1 + signed + exponent;
        }
    }
    Some(len)
}

fn count(text: &[u8], is: fn(&u8) -> bool) -> usize {
    text.iter().take_while(|byte| is(byte)).count()
}
