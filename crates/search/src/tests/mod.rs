//! Tests of whole commands on a store in memory. Each query runs on all slots, and on three parts whose results are merged.

mod aggregate;
mod backlog;
mod definitions;
mod fuzz;
mod model;
mod nearest;
mod queries;
mod work;

use datatypes::{
    EncodingLimits, Keyspace, Type,
    json::{Document, Json},
    mem::MemKv,
};
use resp::{Protocol, Reply};
use topology::SlotSet;

use crate::{
    Aggregation, Allowance, Answer, Basis, Catalog, Context, Definition, Error, Finished, Hybrid, Index,
    Inquiry, Round, Search, backlog::Slice,
};

/// Splits a command at its spaces, except between backticks.
fn split(line: &str) -> Vec<&[u8]> {
    let pieces = line.split('`').enumerate();
    let words = pieces
        .flat_map(|(at, piece)| if at % 2 == 1 { vec![piece] } else { piece.split_whitespace().collect() });
    words.map(str::as_bytes).collect()
}

/// Prints a reply on one line, with brackets for arrays and braces for maps.
fn shown(reply: &Reply) -> String {
    match reply {
        Reply::Simple(text) => (*text).to_owned(),
        Reply::Bulk(text) | Reply::Status(text) | Reply::Error(text) => {
            String::from_utf8_lossy(text).into_owned()
        }
        Reply::Int(number) => number.to_string(),
        Reply::Double(number) => format!("{}", (number * 1e4).round() / 1e4),
        Reply::Array(replies) | Reply::Set(replies) => {
            format!("[{}]", Vec::from_iter(replies.iter().map(shown)).join(" "))
        }
        Reply::Map(pairs) => {
            format!(
                "{{{}}}",
                Vec::from_iter(pairs.iter().map(|(name, it)| format!("{}={}", shown(name), shown(it))))
                    .join(" ")
            )
        }
        _ => "nil".to_owned(),
    }
}

/// Returns an allowance that only a hostile query exceeds.
fn allowance() -> Allowance<'static> {
    Allowance::new(&|work| work > 500_000).within(16 << 20)
}

struct Store {
    kv: MemKv,
    now_ms: u64,
    protocol: Protocol,
    /// The indexes, as they were last read from the store.
    catalog: std::sync::Arc<Catalog>,
    /// The units of work of the last query.
    work: usize,
}

impl Store {
    /// Returns a store with the index `idx`, whose definition has these further words.
    fn with(definition: &str) -> Self {
        let mut store = Self {
            kv: MemKv::default(),
            now_ms: 1000,
            protocol: Protocol::Resp2,
            catalog: Default::default(),
            work: 0,
        };
        assert_eq!(store.run(&format!("CREATE idx {definition}")), "OK");
        store
    }

    fn index(&self) -> Index {
        self.catalog.index(b"idx").unwrap().clone()
    }

    /// Changes a key, and refreshes it in all indexes.
    fn change(&mut self, key: &str, change: impl FnOnce(&mut Keyspace<'_>, datatypes::Entry)) {
        self.now_ms += 1;
        let mut keyspace = Keyspace::new(&mut self.kv, 0, self.now_ms, self.now_ms);
        let entry = keyspace.entry(key.as_bytes()).unwrap();
        change(&mut keyspace, entry);
        self.refresh(key);
    }

    fn refresh(&mut self, key: &str) {
        for index in self.catalog.indexes() {
            index.refresh(&mut self.kv, 0, key.as_bytes(), crate::first_number(self.now_ms)).unwrap();
        }
    }

    /// Replaces a key by a hash, each of whose fields may have an expiry.
    fn put_hash(&mut self, key: &str, fields: &[(&[u8], &[u8], Option<u64>)], expiry_ms: Option<u64>) {
        self.change(key, |keyspace, entry| {
            let mut hash = keyspace.create(entry, Type::Hash, EncodingLimits::DEFAULT.hash, expiry_ms);
            for (name, value, expiry_ms) in fields {
                hash.put_expiring(name, value, *expiry_ms).unwrap();
            }
            hash.save();
        });
    }

    /// Stores a hash for each line, which has its key and then its fields and values.
    fn hashes(mut self, lines: &str) -> Self {
        for words in lines.lines().map(split).filter(|words| !words.is_empty()) {
            let fields = Vec::from_iter(words[1..].chunks(2).map(|pair| (pair[0], pair[1], None)));
            self.put_hash(str::from_utf8(words[0]).unwrap(), &fields, None);
        }
        self
    }

    fn put_json(&mut self, key: &str, text: &str) {
        let document = Document::new(Json::parse(text.as_bytes()).unwrap());
        self.change(key, |keyspace, entry| keyspace.put_document(entry, document, None).unwrap());
    }

    fn delete(&mut self, key: &str) {
        self.change(key, |keyspace, entry| keyspace.remove(entry));
    }

    /// Works off the backlog for so many steps. Returns true if nothing is left.
    fn work_off(&mut self, mut steps: usize) -> bool {
        let goes_on = &mut || steps.checked_sub(1).inspect(|left| steps = *left).is_some();
        Slice { kv: &mut self.kv, indexes: self.catalog.indexes(), now_ms: self.now_ms, goes_on }
            .run()
            .unwrap()
    }

    /// Runs an inquiry on each of so many parts of the slots, and merges the decoded answers.
    fn inquire(&mut self, inquiry: &Inquiry, parts: usize) -> Result<Reply, Error> {
        self.inquire_by(inquiry.clone(), parts, &if parts > 1 { Basis::Unknown } else { Basis::Own })
    }

    fn inquire_by(&mut self, mut inquiry: Inquiry, parts: usize, basis: &Basis) -> Result<Reply, Error> {
        inquiry.set_basis(Basis::decode(&basis.encode())?);
        let mut answers = Vec::new();
        for slots in (0..parts).map(|part| SlotSet::share(part, parts)) {
            let allowance = allowance();
            let mut cx = Context {
                kv: &mut self.kv,
                db: 0,
                slots: &slots,
                excluded: &[],
                now_ms: self.now_ms,
                allowance,
            };
            let answer = inquiry.answer(&mut cx, &self.catalog);
            self.work = cx.allowance.spent();
            answers.push(Answer::decode(&answer?.encode())?);
        }
        let partials = match Round::from_iter(answers) {
            Round::Done(partials) => partials,
            Round::Again(basis) => return self.inquire_by(inquiry, parts, &basis),
            Round::Stale(_) | Round::Long => return Ok(Reply::Simple("stale")),
        };
        Ok(match inquiry.finish(partials, (self.protocol, 0.0), &mut allowance())? {
            Finished::Reply(reply) => reply,
            Finished::Rows(mut table, _) => table.take_reply(usize::MAX, self.protocol),
        })
    }

    fn execute(&mut self, words: &[&[u8]], parts: usize) -> Result<Reply, Error> {
        let (arguments, owned) = (&words[1..], bytes::Bytes::copy_from_slice);
        let inquiry = match (words[0], arguments) {
            (b"SEARCH", _) => Inquiry::Search(Search::parse(arguments)?.into()),
            (b"AGGREGATE", _) => Inquiry::Aggregate(Aggregation::parse(arguments)?.into()),
            (b"HYBRID", _) => Inquiry::Hybrid(Hybrid::parse(arguments)?.into()),
            (b"INFO", [name]) => Inquiry::Info(owned(name)),
            (b"TAGVALS", [name, field]) => Inquiry::Tags(owned(name), owned(field)),
            (b"ALIASLIST", [name]) => Inquiry::Aliases(owned(name)),
            _ => return self.define(words).map(|()| self.work_off(usize::MAX)).map(|_| Reply::OK),
        };
        self.inquire(&inquiry, parts)
    }

    fn define(&mut self, words: &[&[u8]]) -> Result<(), Error> {
        let record = self.catalog.changed(self.now_ms, |catalog| match (words[0], &words[1..]) {
            (b"CREATE", arguments) => catalog.create(Definition::parse(arguments)?),
            (b"ALTER", arguments) => catalog.alter(arguments),
            (b"DROPINDEX", [name]) => catalog.drop_index(name),
            (b"ALIASADD", [alias, name]) => catalog.set_alias(alias, name, false),
            (b"ALIASUPDATE", [alias, name]) => catalog.set_alias(alias, name, true),
            (b"ALIASDEL", [alias]) => catalog.delete_alias(alias),
            _ => Err(Error::UnknownArgument(words[0].into())),
        })?;
        Catalog::adopt(&mut self.kv, &record)?;
        self.catalog = Catalog::read(&mut self.kv)?;
        Ok(())
    }

    fn run_words(&mut self, words: &[&[u8]]) -> String {
        let mut run = |parts| shown(&self.execute(words, parts).unwrap_or_else(Reply::from));
        let merged = matches!(words[0], b"SEARCH" | b"AGGREGATE" | b"HYBRID" | b"TAGVALS").then(|| run(3));
        let whole = run(1);
        assert!(merged.as_ref().is_none_or(|merged| *merged == whole), "{merged:?} differs from {whole}");
        whole
    }

    fn run(&mut self, line: &str) -> String {
        self.run_words(&split(line))
    }

    /// Runs lines of the form `command ==> reply`.
    fn play(&mut self, script: &str) {
        for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (command, expected) = line.split_once(" ==> ").unwrap();
            assert_eq!(self.run(command), expected, "{command}");
        }
    }

    /// Runs lines of the form `query ==> keys`, with these further options. The keys are in alphabetical order.
    fn find(&mut self, options: &str, script: &str) {
        for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (query, expected) = line.split_once(" ==>").unwrap();
            let reply = self.run(&format!("SEARCH idx `{query}` NOCONTENT {options}"));
            let keys = reply.strip_prefix('[').map(|keys| {
                let mut keys = Vec::from_iter(keys.trim_end_matches(']').split(' ').skip(1));
                keys.sort_unstable();
                keys.join(" ")
            });
            assert_eq!(keys.unwrap_or(reply), expected.trim(), "{query} {options}");
        }
    }
}
