//! Decides which records a search finds.

use crate::{Query, Record, Via};

/// The most records that one search returns.
pub const LIMIT_MAX: u32 = 100_000;

/// Returns true if a record meets all conditions of a query.
pub fn matches(query: &Query, record: &Record) -> bool {
    let has_text = || {
        let wanted = query.text.to_lowercase();
        let texts = [&format!("{} {}", record.action, record.details), &record.place(), &record.server];
        texts.into_iter().any(|text| text.to_lowercase().contains(&wanted))
    };
    (query.since_ms.unwrap_or(0)..=query.until_ms.unwrap_or(u64::MAX)).contains(&record.time_ms)
        && (query.classes.is_empty() || query.classes.iter().any(|class| class == record.class.name()))
        && (query.user.is_empty() || query.user == record.user)
        && (query.text.is_empty() || has_text())
}

/// Orders records by time, takes out those that were sent twice, and keeps the newest that the query allows.
pub(crate) fn keep_newest(records: &mut Vec<Record>, query: &Query) {
    // A command line begins before the calls that it makes, but gets its id after them.
    let begin = |record: &Record| (record.time_ms, record.via != Via::CommandLine);
    records.sort_by(|one, other| (begin(one), &one.id).cmp(&(begin(other), &other.id)));
    records.dedup_by(|one, other| one.id == other.id);
    records.drain(..records.len().saturating_sub(query.limit.min(LIMIT_MAX) as usize));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Class;

    #[test]
    fn a_command_line_precedes_its_calls_of_the_same_millisecond() {
        let sent =
            [(6, Via::Grpc, "a"), (7, Via::Grpc, "b"), (7, Via::Grpc, "c"), (7, Via::CommandLine, "d")];
        let record = |(time_ms, via, id): (_, _, &str)| Record {
            id: id.to_owned(),
            ..Record::new(time_ms, Class::Admin, via, "")
        };
        let mut records = Vec::from(sent.map(record));
        keep_newest(&mut records, &Query { limit: 9, ..Query::default() });
        assert_eq!(String::from_iter(records.into_iter().map(|record| record.id)), "adbc");
    }
}
