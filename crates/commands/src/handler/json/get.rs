//! The handlers of JSON.GET and JSON.MGET, which return JSON as text or as RESP3 values.

use datatypes::ReadView;
use datatypes::json::{Document, Json, JsonError, Layout, Need, Path, Writer, text_of};
use indexmap::IndexMap;
use resp::{Protocol, Reply};

use super::super::Outcome;
use super::{ReplyBound, document, record};
use crate::args::is;
use crate::{Args, CommandError, Cx};

/// The most paths for each of which JSON.GET loads an excerpt. With more, it loads the whole document once.
const EXCERPTS_MAX: usize = 16;

/// A path, and the document or excerpt in which it is evaluated.
type Source<'a> = (&'a Document, &'a Path<'a>);

/// Executes `JSON.GET key [INDENT indent] [NEWLINE newline] [SPACE space] [FORMAT format] [path …]`.
pub fn get(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let options = Options::parse(args.from(1), cx)?;
    let key = args.at(0)?;
    let Some(record) = record(kv, key, cx)? else { return Ok(Reply::Null) };
    if options.wants_text_as_stored() {
        return Ok(Reply::Bulk(text_of(kv, &record, cx.db, key)?));
    }
    let mut open =
        |path: Option<&Path<'_>>| Document::open(kv, &record, cx.db, key, path.zip(Some(Need::Matches)));
    let documents = match record.large && options.paths.len() <= EXCERPTS_MAX {
        true => options.paths.iter().map(Some).map(open).collect::<Result<_, _>>()?,
        false => vec![open(None)?],
    };
    let sources: Vec<Source<'_>> = documents.iter().cycle().zip(&options.paths).collect();
    if options.format != Format::Text && cx.protocol == Protocol::Resp3 {
        return values(&sources, options.format);
    }
    let mut writer = Writer::new(options.layout);
    match &sources[..] {
        [(document, path)] => put_single(&mut writer, document, path)?,
        sources => put_many(&mut writer, sources)?,
    }
    Ok(Reply::Bulk(writer.finish().into()))
}

/// Executes `JSON.MGET key [key …] path`; returns null for a key that holds no document or lacks the path.
pub fn mget(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let Some((path, keys)) = args.all().split_last().filter(|(_, keys)| !keys.is_empty()) else {
        return Err(CommandError::WrongArity("json.mget"));
    };
    let path = Path::new(path)?;
    let mut replies = Vec::with_capacity(keys.len());
    for key in keys {
        replies.push(match text_at(kv, key, &path, cx) {
            Ok(Some(text)) => Reply::Bulk(text.into()),
            Ok(None) => Reply::Null,
            Err(CommandError::Json(error)) if error != JsonError::TooMuchMemory => Reply::Null,
            Err(error) => return Err(error),
        });
    }
    Ok(Reply::Array(replies))
}

fn text_at(
    kv: &mut dyn ReadView,
    key: &[u8],
    path: &Path<'_>,
    cx: &Cx,
) -> Result<Option<Vec<u8>>, CommandError> {
    let Some(document) = document(kv, key, path, Need::Matches, cx)? else { return Ok(None) };
    let mut writer = Writer::default();
    put_single(&mut writer, &document, path)?;
    Ok(Some(writer.finish()))
}

fn put_single(writer: &mut Writer<'_>, document: &Document, path: &Path<'_>) -> Result<(), JsonError> {
    if path.is_legacy() { writer.value(document.first(path)?) } else { writer.array(document.values(path)?) }
}

/// Writes a JSON object that maps each path to its matches: to one value if all paths are legacy paths, and
/// to an array otherwise. Invalid paths are omitted.
fn put_many(writer: &mut Writer<'_>, sources: &[Source<'_>]) -> Result<(), JsonError> {
    let legacy = sources.iter().all(|(_, path)| path.is_legacy());
    let mut found = IndexMap::new();
    let mut bound = ReplyBound::default();
    for (document, path) in sources {
        match document.values(path) {
            Ok(values) if legacy && values.is_empty() => {
                return Err(JsonError::NoPath(path.original().to_owned()));
            }
            Ok(values) => {
                bound.add_bytes(size_of_val(&values[..]))?;
                found.insert(path.original(), values);
            }
            Err(JsonError::Path(_)) => {}
            Err(error) => return Err(error),
        }
    }
    writer.object(found, |writer, values| match values.first() {
        Some(value) if legacy => writer.value(value),
        _ => writer.array(values),
    })
}

/// Builds the RESP3 reply of JSON.GET: one array of matched values for each path.
fn values(sources: &[Source<'_>], format: Format) -> Outcome {
    let mut replies = Vec::with_capacity(sources.len());
    let mut bound = ReplyBound::default();
    for (document, path) in sources {
        let values = match document.values(path) {
            Err(JsonError::Path(_)) => Vec::new(),
            values => values?,
        };
        let values = values.into_iter().map(|value| {
            bound.add(value)?;
            format.reply(value)
        });
        replies.push(Reply::Array(values.collect::<Result<_, _>>()?));
    }
    Ok(Reply::Array(replies))
}

/// The reply format that the FORMAT option of a JSON command selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    /// STRING returns one JSON text that contains all matches of a path.
    Text,
    /// STRINGS returns one JSON text for each matched value.
    Texts,
    /// EXPAND1 returns numbers, booleans and null as RESP3 values, and containers and strings as JSON text.
    Scalars,
    /// EXPAND returns all JSON values as RESP3 values.
    Values,
}

impl Format {
    pub fn parse(word: &[u8]) -> Result<Self, JsonError> {
        match word {
            b"STRING" => Ok(Self::Text),
            b"STRINGS" => Ok(Self::Texts),
            b"EXPAND1" => Ok(Self::Scalars),
            b"EXPAND" => Ok(Self::Values),
            _ => Err(JsonError::ReplyFormat),
        }
    }

    pub fn reply(self, value: &Json) -> Result<Reply, JsonError> {
        if let Self::Text | Self::Texts = self {
            return Ok(Reply::Bulk(value.to_text()?.into()));
        }
        Ok(match value {
            Json::Null => Reply::Null,
            Json::Bool(value) => Reply::Bool(*value),
            Json::Int(number) => Reply::Int(*number),
            Json::Big(number) => Reply::Double(*number as f64),
            Json::Float(number) => Reply::Double(*number),
            _ if self == Self::Scalars => Reply::Bulk(value.to_text()?.into()),
            Json::String(text) => Reply::bulk(text),
            Json::Array(items) => {
                Reply::Array(items.iter().map(|item| self.reply(item)).collect::<Result<_, _>>()?)
            }
            Json::Object(fields) => {
                let fields =
                    fields.iter().map(|(name, value)| Ok((Reply::bulk(name.as_bytes()), self.reply(value)?)));
                Reply::Map(fields.collect::<Result<_, JsonError>>()?)
            }
        })
    }
}

#[derive(Debug)]
struct Options<'a> {
    format: Format,
    layout: Layout<'a>,
    /// The requested paths; never empty, because the root is the default.
    paths: Vec<Path<'a>>,
}

impl<'a> Options<'a> {
    fn parse(words: &'a [&'a [u8]], cx: &Cx) -> Result<Self, CommandError> {
        let mut options = Self { format: Format::Text, layout: Layout::default(), paths: Vec::new() };
        let mut rest = words.iter();
        while let Some(word) = rest.next() {
            let mut value = || rest.next().copied().ok_or(CommandError::WrongArity("json.get"));
            if is(word, "INDENT") {
                options.layout.indent = value()?;
            } else if is(word, "NEWLINE") {
                options.layout.newline = value()?;
            } else if is(word, "SPACE") {
                options.layout.space = value()?;
            } else if is(word, "FORMAT") {
                if cx.protocol == Protocol::Resp2 && options.paths.is_empty() {
                    return Err(JsonError::FormatNeedsResp3.into());
                }
                options.format = match Format::parse(value()?)? {
                    Format::Texts => return Err(JsonError::ReplyFormat.into()),
                    format => format,
                };
            } else if !is(word, "NOESCAPE") {
                options.paths.push(Path::new(word)?);
            }
        }
        if options.paths.is_empty() {
            options.paths.push(Path::new(Path::ROOT)?);
        }
        Ok(options)
    }

    /// Returns true if JSON.GET asks for the entire document in compact form, so the stored text can be
    /// returned unparsed.
    fn wants_text_as_stored(&self) -> bool {
        let compact =
            [self.layout.indent, self.layout.newline, self.layout.space].iter().all(|x| x.is_empty());
        let whole = matches!(&self.paths[..], [path] if path.is_legacy() && path.is_root());
        compact && whole && self.format == Format::Text
    }
}
