//! The reply to FT.INFO. Libraries rebuild a schema from it by the positions of its words, so their order is Redis's.

use bytes::Bytes;
use resp::{Protocol, Reply};

use crate::{
    definition::{Definition, Field, KeyType, Kind},
    index::Totals,
    request::map_of,
    value::print_number,
    vector::{Element, METRICS},
    words::{name_of, parse_count},
};

const MEBIBYTE: f64 = (1 << 20) as f64;
/// The figures of Redis's own structures, which clients look up and which are null here.
const ABSENT: [&str; 6] = [
    "max_doc_id",
    "num_terms",
    "offset_vectors_sz_mb",
    "key_table_size_mb",
    "offsets_per_term_avg",
    "offset_bits_per_record_avg",
];

fn names(names: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Reply {
    Reply::Array(names.into_iter().map(Reply::bulk).collect())
}

fn attribute(field: &Field, protocol: Protocol) -> Reply {
    let mut pairs = vec![
        (Reply::Simple("identifier"), Reply::bulk(&field.identifier)),
        (Reply::Simple("attribute"), Reply::bulk(&field.name)),
        (Reply::Simple("type"), Reply::Simple(field.kind.name())),
    ];
    let mut add =
        |name: &str, value| pairs.push((Reply::Status(Bytes::copy_from_slice(name.as_bytes())), value));
    match &field.kind {
        Kind::Text { weight, .. } => add("WEIGHT", Reply::Double(*weight)),
        Kind::Tag { separator, .. } => add("SEPARATOR", Reply::bulk(separator.as_slice())),
        Kind::Vector(kind) => {
            add("algorithm", Reply::Simple(kind.algorithm));
            add("data_type", Reply::Simple(name_of(&Element::NAMES, &kind.element)));
            add("dim", Reply::Int(kind.dimensions as i64));
            add("distance_metric", Reply::Simple(name_of(&METRICS, &kind.metric)));
            for (name, value) in &kind.tuning {
                let shown = parse_count(value).map_or(Reply::bulk(value), |count| Reply::Int(count as i64));
                add(&if name == "M" { name.clone() } else { name.to_ascii_lowercase() }, shown);
            }
        }
        Kind::Numeric | Kind::Geo => {}
    }
    let flags = [
        ("CASESENSITIVE", matches!(field.kind, Kind::Tag { is_case_sensitive: true, .. })),
        ("SORTABLE", field.is_sortable),
        ("UNF", field.is_unnormalized || field.is_sortable && matches!(field.kind, Kind::Numeric)),
        ("NOSTEM", matches!(field.kind, Kind::Text { has_stems: false, .. })),
        ("NOINDEX", !field.is_indexed),
        ("WITHSUFFIXTRIE", field.has_suffix_trie),
        ("INDEXEMPTY", field.indexes_empty),
        ("INDEXMISSING", field.indexes_missing),
    ];
    let flags = flags.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| Reply::Simple(name));
    if protocol == Protocol::Resp2 {
        return Reply::Array(pairs.into_iter().flat_map(<[Reply; 2]>::from).chain(flags).collect());
    }
    pairs.push((Reply::Simple("flags"), Reply::Array(flags.collect())));
    Reply::Map(pairs)
}

fn index_definition(definition: &Definition) -> Reply {
    let given = |name, value: &Option<Bytes>| value.as_ref().map(|value| (name, Reply::bulk(value)));
    let pairs = [
        Some(("key_type", Reply::Simple(name_of(&KeyType::NAMES, &definition.key_type)))),
        Some(("prefixes", names(&definition.prefixes))),
        definition.filter.as_ref().map(|(text, _)| ("filter", Reply::bulk(text))),
        Some(("default_language", Reply::Simple(definition.language.name()))),
        given("language_field", &definition.language_field),
        Some(("default_score", Reply::Double(definition.score))),
        given("score_field", &definition.score_field),
        given("payload_field", &definition.payload_field),
    ];
    map_of(pairs.into_iter().flatten())
}

/// Returns the reply for the totals of all groups. `progress` is the share of the existing keys that was indexed, up to 1.
pub fn info(definition: &Definition, totals: &Totals, progress: f64, protocol: Protocol) -> Reply {
    let count = |count: u64| Reply::Int(count.cast_signed());
    let ratio = |sum: u64, divisor: f64| Reply::bulk(print_number(sum as f64 / divisor.max(1.0)));
    let (failed_key, reason) = &totals.last_failure;
    let or_none = |text: &Bytes| if reason.is_empty() { Reply::Simple("N/A") } else { Reply::bulk(text) };
    let pairs = [
        ("index_name", Reply::bulk(&definition.name)),
        ("index_options", names(&definition.idle_options)),
        ("index_definition", index_definition(definition)),
        (
            "attributes",
            Reply::Array(definition.fields.iter().map(|field| attribute(field, protocol)).collect()),
        ),
        ("num_docs", count(totals.documents)),
        ("num_records", count(totals.postings)),
        ("inverted_sz_mb", ratio(totals.posting_bytes, MEBIBYTE)),
        ("vector_index_sz_mb", ratio(totals.vector_bytes, MEBIBYTE)),
        ("doc_table_size_mb", ratio(totals.document_bytes, MEBIBYTE)),
        ("total_index_memory_sz_mb", ratio(totals.bytes(), MEBIBYTE)),
        ("records_per_doc_avg", ratio(totals.postings, totals.documents as f64)),
        ("bytes_per_record_avg", ratio(totals.posting_bytes, totals.postings as f64)),
        ("hash_indexing_failures", count(totals.failures)),
        ("indexing", count((progress < 1.0).into())),
        ("percent_indexed", Reply::Double(progress)),
        (
            "Index Errors",
            map_of([
                ("indexing failures", count(totals.failures)),
                ("last indexing error", or_none(reason)),
                ("last indexing error key", or_none(failed_key)),
            ]),
        ),
    ];
    map_of(
        pairs
            .into_iter()
            .chain(ABSENT.map(|name| (name, Reply::Null)))
            .chain(definition.stop_words.as_ref().map(|words| ("stopwords_list", names(words)))),
    )
}
