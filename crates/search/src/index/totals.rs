//! The sums over all documents of an index in one group.
//!
//! ```text
//! format=1  documents  failures  words  postings  posting-bytes  document-bytes  vector-bytes  last-number  failed-key  message
//! ```

use bytes::Bytes;
use datatypes::StoreError;

use crate::codec::{Decoder, Encoder, Wire, wire};

const FORMAT: u64 = 1;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Totals {
    /// The number of indexed keys, and of those whose present value cannot be indexed.
    pub documents: u64,
    pub failures: u64,
    /// The number of words in all texts.
    pub words: u64,
    pub postings: u64,
    /// The bytes of the keys and values of each kind of record.
    pub posting_bytes: u64,
    pub document_bytes: u64,
    pub vector_bytes: u64,
    /// The number of the newest document.
    pub(super) last_number: u64,
    /// The key that has failed last, and the reason. The reason is empty if none has.
    pub last_failure: (Bytes, Bytes),
}

wire!(Totals {
    documents,
    failures,
    words,
    postings,
    posting_bytes,
    document_bytes,
    vector_bytes,
    last_number,
    last_failure
});

impl Totals {
    fn sums(&mut self) -> [&mut u64; 7] {
        let Self {
            documents, failures, words, postings, posting_bytes, document_bytes, vector_bytes, ..
        } = self;
        [documents, failures, words, postings, posting_bytes, document_bytes, vector_bytes]
    }

    /// Adds the totals of another group.
    pub fn add(&mut self, mut other: Self) {
        self.sums().into_iter().zip(other.sums()).for_each(|(sum, other)| *sum = sum.saturating_add(*other));
        if self.last_failure.1.is_empty() {
            self.last_failure = other.last_failure;
        }
    }

    /// Returns the bytes of all records.
    pub fn bytes(&self) -> u64 {
        self.posting_bytes.saturating_add(self.document_bytes).saturating_add(self.vector_bytes)
    }

    /// Returns the totals without so many documents. The other sums shrink in proportion.
    pub(crate) fn without(mut self, indexed: u64, unindexed: u64) -> Self {
        let all = self.documents;
        let failures = self.failures.saturating_sub(unindexed);
        let documents = all.saturating_sub(indexed);
        if documents < all {
            self.sums()
                .into_iter()
                .for_each(|sum| *sum = (*sum as f64 * documents as f64 / all as f64) as u64);
        }
        Self { documents, failures, ..self }
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut encoder = Encoder::default();
        encoder.number(FORMAT);
        self.put(&mut encoder);
        encoder.0.into()
    }

    pub fn decode(record: &Bytes) -> Result<Self, StoreError> {
        Self::take(&mut Decoder::new(record, FORMAT)?)
    }
}
