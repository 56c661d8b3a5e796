//! Formats replies as one line of text, for comparisons in tests.

use resp::Reply;

/// Formats a reply as `+status`, `-error`, `:1`, `"bulk"`, `nil` or `[a, b]`; maps are flattened as in RESP2.
pub fn show(reply: &Reply) -> String {
    match reply {
        Reply::Simple(text) => format!("+{text}"),
        Reply::Status(text) => format!("+{}", escaped(text)),
        Reply::Error(text) => format!("-{}", escaped(text)),
        Reply::Int(number) => format!(":{number}"),
        Reply::Bool(is_true) => format!(":{}", u8::from(*is_true)),
        Reply::Bulk(bytes) | Reply::BigNumber(bytes) => format!("\"{}\"", escaped(bytes)),
        Reply::Null | Reply::NullArray => "nil".to_owned(),
        Reply::Array(items) | Reply::Set(items) => format!("[{}]", joined(items.iter().map(show))),
        Reply::Map(pairs) => {
            format!("[{}]", joined(pairs.iter().flat_map(|(key, value)| [show(key), show(value)])))
        }
        Reply::Double(number) => {
            let mut text = Vec::new();
            resp::number::put_double(&mut text, *number);
            format!("\"{}\"", escaped(&text))
        }
        other => format!("{other:?}"),
    }
}

/// Formats a reply like [`show`] but marks the RESP3 types set, map and double.
pub fn show_typed(reply: &Reply) -> String {
    match reply {
        Reply::Array(items) => format!("[{}]", joined(items.iter().map(show_typed))),
        Reply::Set(items) => format!("set [{}]", joined(items.iter().map(show_typed))),
        Reply::Map(pairs) => {
            let pair = |(key, value): &(Reply, Reply)| format!("{}: {}", show_typed(key), show_typed(value));
            let mut pairs: Vec<String> = pairs.iter().map(pair).collect();
            // Sort the pairs, because a map's order is unspecified and the parser does not preserve it.
            pairs.sort();
            format!("map [{}]", joined(pairs.into_iter()))
        }
        Reply::Bool(is_true) => is_true.to_string(),
        Reply::Double(_) => format!("double {}", show(reply)),
        reply => show(reply),
    }
}

/// Rewrites each number in quotes with 17 decimal places, because servers print the same double with other digits.
pub fn with_uniform_numbers(shown: &str) -> String {
    let uniform =
        |word: &str| word.parse::<f64>().map_or_else(|_| word.to_owned(), |number| format!("{number:.17}"));
    shown.split('"').map(uniform).collect::<Vec<_>>().join("\"")
}

fn joined(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<_>>().join(", ")
}

fn escaped(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string().replace("\\'", "'")
}
