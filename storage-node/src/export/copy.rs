//! Reads the frozen state of one group for an export. Everything here blocks its thread.

use std::sync::Arc;

use bytes::Bytes;
use commands::wire;
use datatypes::{
    Kv, StoreError,
    kv::Visit,
    rdb::export::{Exporter, Piece, Version},
};
use proto::v1::{
    ExportNamespace, ExportReply, ExportSignal, ExportSurvey, export_reply::Answer, export_request::Step,
};
use scripting::Library;
use tonic::Status;

use super::{Replies, ended, out_of_order};
use crate::{
    engine::{Checkpoint, EngineError, StoredPairs},
    group::{Applied, stored_libraries},
};

/// The state of a group at the moment of an export, and the stream that it is sent to.
pub struct FrozenGroup {
    pub checkpoint: Arc<Checkpoint>,
    pub applied: Applied,
    /// The group time of the moment, in milliseconds.
    pub time_ms: u64,
    pub replies: Replies,
}

impl FrozenGroup {
    /// Executes a step, sends the pieces of the file that it asks for, and returns its last answer.
    pub fn answer(&self, step: &Step) -> Result<Answer, Status> {
        let exporter = Exporter { kv: self, slots: &self.applied.slots, now_ms: self.time_ms };
        let version =
            |number| Version::of(number).ok_or_else(|| Status::unimplemented("unknown RDB version"));
        let (send, copied) = (&mut |piece| self.send(piece), |()| Answer::Copied(ExportSignal {}));
        let answer = match *step {
            Step::Survey(searches) => {
                let has_field_expiry = if searches { exporter.has_field_expiry() } else { Ok(false) };
                has_field_expiry.and_then(|found| self.survey(found)).map(Answer::Survey)
            }
            Step::CopyKeys(number) => exporter.keys(version(number)?, send).map(copied),
            Step::CopyNamespaces(number) => exporter.namespaces(version(number)?, send).map(copied),
            _ => return Err(out_of_order()),
        };
        answer.map_err(|error| Status::internal(error.to_string()))
    }

    fn survey(mut self: &Self, has_field_expiry: bool) -> Result<ExportSurvey, StoreError> {
        let libraries_version = stored_libraries::version(&mut self)?;
        let encoded = stored_libraries::encoded(&mut self)?;
        let (mut rest, mut libraries) = (&encoded[..], Vec::new());
        while !rest.is_empty() {
            let library = wire::take_bytes(&mut rest).and_then(Library::decode);
            libraries.push(library.map_err(|_| StoreError::Corrupt("function library"))?.code);
        }
        Ok(ExportSurvey { libraries_version, libraries, has_field_expiry })
    }

    /// Sends a piece, and waits while the proxy is behind. If the stream has ended, the next read fails.
    fn send(&self, piece: Piece) {
        let answer = match piece {
            Piece::Bytes(bytes) => Answer::Bytes(bytes),
            Piece::Namespace { db, name, fields } => {
                Answer::Namespace(ExportNamespace { db: db.into(), name, fields })
            }
        };
        let _ = self.replies.blocking_send(Ok(ExportReply { answer: Some(answer) }));
    }

    fn check_stream(&self) -> Result<(), StoreError> {
        if self.replies.is_closed() { Err(StoreError::Engine(ended().into())) } else { Ok(()) }
    }

    /// Visits the pairs from the iterator's position on, and moves it with `advance`.
    fn visit<'a>(
        &self,
        mut pairs: StoredPairs<'a>,
        advance: fn(&mut StoredPairs<'a>),
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        while let Some((key, value)) = pairs.item() {
            self.check_stream()?;
            if visit(key, value).is_break() {
                break;
            }
            advance(&mut pairs);
        }
        // An iterator that failed looks like one that has ended, so check its status.
        pairs.status().map_err(store_error)
    }
}

impl Kv for &FrozenGroup {
    fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.check_stream()?;
        self.checkpoint.get(key).map_err(store_error)
    }

    fn scan(&mut self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let mut pairs = self.checkpoint.pairs_between(from, to);
        pairs.seek(from);
        self.visit(pairs, StoredPairs::next, visit)
    }

    fn scan_back(&mut self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let mut pairs = self.checkpoint.pairs_between(from, to);
        pairs.seek_to_last();
        self.visit(pairs, StoredPairs::prev, visit)
    }

    fn key_count(&self, db: u8) -> u64 {
        self.applied.key_counts.of(db)
    }

    fn key_counts(&self, _db: u8) -> Option<Vec<u32>> {
        None
    }
}

fn store_error(error: EngineError) -> StoreError {
    StoreError::Engine(error.into())
}
