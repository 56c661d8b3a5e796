//! The `cmsgpack` library for scripts: MessagePack encoding, compatible with Salvatore Sanfilippo's
//! lua-cmsgpack.
//!
//! Tables nested deeper than 16 levels are encoded as nil. No memory is allocated from a declared length.

use std::rc::Rc;

use mlua::{Lua, Result, Table};

use super::direct::{self, Done, integer};
use super::{Failure, RESULTS_MAX, check_growth, fail};
use crate::api::run_state::RunState;
use crate::format::to_integer;
use crate::interrupt::Interrupter;
use crate::stack::{Item, Slot, Stack};

type Read<T> = std::result::Result<T, Failure>;
/// A function that reads the limit and the start offset from the arguments of an `unpack` variant.
type Range = fn(&Stack<'_>, &str) -> Read<(i64, i64)>;

/// The maximum nesting depth of packed tables. Deeper tables are encoded as nil.
const WRITE_DEPTH_MAX: usize = 16;
/// The maximum nesting depth of unpacked values. Deeper input is an error.
const READ_DEPTH_MAX: usize = 128;

const TOO_MANY: &str = "too many return values at once; use unpack_one or unpack_limit instead.";

pub fn library(lua: &Lua, state: &Rc<RunState>) -> Result<Table> {
    let library = lua.create_table()?;
    let shared = Rc::clone(state);
    direct::add(lua, &library, "pack", move |stack, _| pack(stack, &shared))?;
    let reads: [(&str, Range); 3] = [
        ("unpack", |_, _| Ok((0, 0))),
        ("unpack_one", |stack, name| Ok((1, integer(stack, name, 2, Some(0))?))),
        ("unpack_limit", |stack, name| {
            Ok((integer(stack, name, 2, None)?, integer(stack, name, 3, Some(0))?))
        }),
    ];
    for (name, range) in reads {
        direct::add(lua, &library, name, move |stack, context| {
            let range = range(stack, name)?;
            let data = direct::string(stack, name, 1)?;
            unpack(stack, &data, range, context.interrupter)
        })?;
    }
    for (name, text) in [
        ("_NAME", "cmsgpack"),
        ("_VERSION", "lua-cmsgpack 0.4.0"),
        ("_COPYRIGHT", "Copyright (C) 2012, Salvatore Sanfilippo"),
        ("_DESCRIPTION", "MessagePack C implementation for Lua"),
    ] {
        library.raw_set(name, text)?;
    }
    Ok(library)
}

fn pack(stack: &mut Stack<'_>, state: &RunState) -> Done {
    if stack.args() == 0 {
        return fail("bad argument #0 to 'pack' (MessagePack pack needs input.)");
    }
    let mut packer = Packer { out: Vec::new(), state };
    for slot in 1..=stack.args() {
        packer.value(stack, slot, 0)?;
    }
    state.interrupter.charge_bytes(packer.out.len());
    stack.push_text(&packer.out);
    Ok(())
}

struct Packer<'a> {
    out: Vec<u8>,
    state: &'a RunState,
}

impl Packer<'_> {
    fn value(&mut self, stack: &mut Stack<'_>, slot: Slot, depth: usize) -> Done {
        check_growth(self.state, self.out.len())?;
        match stack.get(slot) {
            Item::Text(text) => put_text(&mut self.out, text),
            Item::Boolean(yes) => self.out.push(if yes { 0xC3 } else { 0xC2 }),
            Item::Table if depth < WRITE_DEPTH_MAX => self.table(stack, slot, depth)?,
            Item::Number(number) => put_number(&mut self.out, number),
            _ => self.out.push(0xC0),
        }
        Ok(())
    }

    fn table(&mut self, stack: &mut Stack<'_>, table: Slot, depth: usize) -> Done {
        let (pairs, is_array) = shape(stack, table, &self.state.interrupter)?;
        if is_array {
            put_count(&mut self.out, pairs, 0x90, 0xDC);
            for index in 1..=pairs {
                stack.push_element(table, index);
                self.value(stack, stack.top(), depth + 1)?;
                stack.pop(1);
            }
            return Ok(());
        }
        put_count(&mut self.out, pairs, 0x80, 0xDE);
        let mut cursor = 0;
        while stack.push_next(table, &mut cursor) {
            self.value(stack, stack.top() - 1, depth + 1)?;
            self.value(stack, stack.top(), depth + 1)?;
            stack.pop(2);
        }
        Ok(())
    }
}

fn put_text(out: &mut Vec<u8>, text: &[u8]) {
    match text.len() {
        len @ 0..32 => out.push(0xA0 | len as u8),
        len @ 32..=0xFF => out.extend_from_slice(&[0xD9, len as u8]),
        len => put_length(out, len, 0xDA, 0xDB),
    }
    out.extend_from_slice(text);
}

fn put_length(out: &mut Vec<u8>, len: usize, short: u8, long: u8) {
    if let Ok(len) = u16::try_from(len) {
        out.push(short);
        out.extend_from_slice(&len.to_be_bytes());
    } else {
        out.push(long);
        out.extend_from_slice(&(len as u32).to_be_bytes());
    }
}

fn put_number(out: &mut Vec<u8>, number: f64) {
    let integer = to_integer(number);
    if integer as f64 == number {
        put_integer(out, integer);
    } else if f64::from(number as f32) == number {
        out.push(0xCA);
        out.extend_from_slice(&(number as f32).to_be_bytes());
    } else {
        out.push(0xCB);
        out.extend_from_slice(&number.to_be_bytes());
    }
}

fn put_integer(out: &mut Vec<u8>, number: i64) {
    let (head, bytes) = match number {
        -32..=127 => return out.push(number as u8),
        128..=0xFF => (0xCC, 1),
        0x100..=0xFFFF => (0xCD, 2),
        0x1_0000..=0xFFFF_FFFF => (0xCE, 4),
        0x1_0000_0000.. => (0xCF, 8),
        -128..-32 => (0xD0, 1),
        -0x8000..-128 => (0xD1, 2),
        -0x8000_0000..-0x8000 => (0xD2, 4),
        _ => (0xD3, 8),
    };
    out.push(head);
    out.extend_from_slice(&number.to_be_bytes()[8 - bytes..]);
}

/// Writes the header of an array or map with `count` elements, in one byte if the count is below 16.
fn put_count(out: &mut Vec<u8>, count: usize, short: u8, long: u8) {
    match count {
        0..16 => out.push(short | count as u8),
        _ => put_length(out, count, long, long + 1),
    }
}

/// Returns the number of pairs in a table, and whether it is an array (its keys are 1 to n without gaps).
fn shape(stack: &mut Stack<'_>, table: Slot, interrupter: &Interrupter) -> Read<(usize, bool)> {
    let mut pairs = 0usize;
    let mut greatest = 0f64;
    let mut indices = true;
    let mut cursor = 0;
    while stack.push_next(table, &mut cursor) {
        interrupter.step()?;
        pairs += 1;
        match stack.get(stack.top() - 1) {
            Item::Number(key) if key > 0.0 && key.trunc() == key => greatest = greatest.max(key),
            _ => indices = false,
        }
        stack.pop(2);
    }
    Ok((pairs, indices && greatest == pairs as f64))
}

/// Decodes up to `limit` values from offset `start`, and returns the next offset before them. If both are 0,
/// decodes everything and returns no offset.
fn unpack(stack: &mut Stack<'_>, data: &[u8], (limit, start): (i64, i64), interrupter: &Interrupter) -> Done {
    interrupter.charge_bytes(data.len());
    if start < 0 || limit < 0 {
        let len = data.len() as i32;
        return fail(format!(
            "Invalid request to unpack with offset of {} and limit of {len}.",
            start as i32
        ));
    }
    let Some(rest) = usize::try_from(start).ok().and_then(|start| data.get(start..)) else {
        return fail(format!("Start offset {} greater than input length {}.", start as i32, data.len()));
    };
    let all = limit == 0 && start == 0;
    let mut input = Input { rest, depth: 0, interrupter };
    let mut results = 0;
    while !input.rest.is_empty() && (all || (results as i64) < limit) {
        if results == RESULTS_MAX {
            return fail(TOO_MANY);
        }
        input.value(stack)?;
        results += 1;
    }
    if !all {
        let offset = if input.rest.is_empty() { -1.0 } else { (data.len() - input.rest.len()) as f64 };
        stack.push_number(offset);
        stack.make_first_result();
    }
    Ok(())
}

struct Input<'a> {
    rest: &'a [u8],
    depth: usize,
    interrupter: &'a Interrupter,
}

impl<'a> Input<'a> {
    fn value(&mut self, stack: &mut Stack<'_>) -> Done {
        self.interrupter.step()?;
        let [head] = self.array()?;
        match head {
            0xC0 => stack.push_nil(),
            0xC2 => stack.push_boolean(false),
            0xC3 => stack.push_boolean(true),
            0xCA => stack.push_number(f32::from_be_bytes(self.array()?).into()),
            0xCB => stack.push_number(f64::from_be_bytes(self.array()?)),
            0xCC => stack.push_number(u8::from_be_bytes(self.array()?).into()),
            0xCD => stack.push_number(u16::from_be_bytes(self.array()?).into()),
            0xCE => stack.push_number(u32::from_be_bytes(self.array()?).into()),
            0xCF => stack.push_number(u64::from_be_bytes(self.array()?) as i64 as f64),
            0xD0 => stack.push_number(i8::from_be_bytes(self.array()?).into()),
            0xD1 => stack.push_number(i16::from_be_bytes(self.array()?).into()),
            0xD2 => stack.push_number(i32::from_be_bytes(self.array()?).into()),
            0xD3 => stack.push_number(i64::from_be_bytes(self.array()?) as f64),
            0x00..=0x7F => stack.push_number(head.into()),
            0xE0..=0xFF => stack.push_number((head as i8).into()),
            0xA0..=0xBF | 0xD9..=0xDB => {
                let len = self.text_length(head)?;
                stack.push_text(self.take(len)?);
            }
            0x90..=0x9F | 0xDC | 0xDD => {
                let len = self.length(head)?;
                self.nested(|input| input.list(stack, len))?;
            }
            0x80..=0x8F | 0xDE | 0xDF => {
                let len = self.length(head)?;
                self.nested(|input| input.map(stack, len))?;
            }
            _ => return fail("Bad data format in input."),
        }
        Ok(())
    }

    fn text_length(&mut self, head: u8) -> Read<usize> {
        Ok(match head {
            0xD9 => u8::from_be_bytes(self.array()?).into(),
            0xDA => u16::from_be_bytes(self.array()?).into(),
            0xDB => u32::from_be_bytes(self.array()?) as usize,
            _ => usize::from(head & 0x1F),
        })
    }

    fn length(&mut self, head: u8) -> Read<usize> {
        Ok(match head {
            0xDC | 0xDE => u16::from_be_bytes(self.array()?).into(),
            0xDD | 0xDF => u32::from_be_bytes(self.array()?) as usize,
            _ => usize::from(head & 0xF),
        })
    }

    fn nested(&mut self, read: impl FnOnce(&mut Self) -> Done) -> Done {
        if self.depth == READ_DEPTH_MAX {
            return fail(TOO_MANY);
        }
        self.depth += 1;
        let value = read(self);
        self.depth -= 1;
        value
    }

    fn list(&mut self, stack: &mut Stack<'_>, len: usize) -> Done {
        stack.push_table(0, 0);
        for index in 1..=len {
            self.value(stack)?;
            stack.set_element(index);
        }
        Ok(())
    }

    fn map(&mut self, stack: &mut Stack<'_>, len: usize) -> Done {
        stack.push_table(0, 0);
        for _ in 0..len {
            self.value(stack)?;
            self.value(stack)?;
            match stack.get(stack.top() - 1) {
                Item::Nil => return fail("table index is nil"),
                Item::Number(key) if key.is_nan() => return fail("table index is NaN"),
                _ => stack.set_pair(),
            }
        }
        Ok(())
    }

    fn take(&mut self, len: usize) -> Read<&'a [u8]> {
        match self.rest.split_at_checked(len) {
            Some((taken, rest)) => {
                self.rest = rest;
                Ok(taken)
            }
            None => fail("Missing bytes in input."),
        }
    }

    fn array<const N: usize>(&mut self) -> Read<[u8; N]> {
        let bytes = self.take(N)?;
        Ok(std::array::from_fn(|at| bytes[at]))
    }
}
