//! Turns the origin's keys into the commands of steps, and counts those that are left out.

use bytes::Bytes;
use commands::Id;
use datatypes::rdb::{file::Key, pieces::Piece};
use proto::v1::import_plan::Method;

use super::{
    Halt,
    batch::{Batch, OWN_KEYS, skips_key, skips_name, unsupported},
    steps::Steps,
    stop,
    values::{self, decoding, open_batch},
    work::Work,
};
use crate::{printable, skipping::skips_value};

/// The longest payload that is restored without a look at it. A compressed one may be a hundred times as large.
const RESTORED_BYTES_MAX: usize = 16 << 10;

/// Writes keys into the cluster while it loads.
pub(super) struct Loader<'a> {
    work: &'a Work,
    steps: Steps<'a>,
    /// The batches that are not sent yet. All but the last are full.
    batches: Vec<Batch>,
}

impl<'a> Loader<'a> {
    pub fn new(work: &'a Work, master: &str) -> Self {
        Self { work, steps: Steps::for_keys(work, "keys", master), batches: vec![Batch::default()] }
    }

    /// Prepares to write over the keys of an earlier load.
    pub async fn take_over(&mut self) -> Result<(), Halt> {
        self.steps.take_over().await
    }

    fn push(&mut self, db: u8, id: Id, args: &[&[u8]]) {
        open_batch(&mut self.batches).push(db, id.spec(), args);
    }

    /// Adds batches, each of which takes effect whole.
    async fn extend(&mut self, batches: Vec<Batch>) -> Result<(), Halt> {
        for batch in batches {
            open_batch(&mut self.batches).append(batch);
            self.send_full().await?;
        }
        Ok(())
    }

    /// Returns true if the key is to be copied.
    pub fn takes(&self, name: &[u8]) -> bool {
        let is_skipped = skips_key(&self.work.origin.plan, name);
        self.work.progress.count_skipped(is_skipped);
        !is_skipped && !name.starts_with(OWN_KEYS.as_bytes())
    }

    /// Leaves out a key of a type that Miraft lacks, if the plan allows that.
    pub fn skip(&self, kind: &str, key: &[u8]) -> Result<(), Halt> {
        let plan = &self.work.origin.plan;
        self.work.progress.count_skipped(true);
        if skips_name(plan, kind) || skips_key(plan, key) { Ok(()) } else { stop(unsupported(kind, key)) }
    }

    pub async fn delete(&mut self, db: u64, name: &[u8]) -> Result<(), Halt> {
        self.push(self.work.database(db)?, Id::Del, &[name]);
        self.send_full().await
    }

    /// Writes a key in the place of any other of its name.
    pub async fn restore(&mut self, key: &Key) -> Result<(), Halt> {
        let Key { db, name, expiry_ms, payload } = key;
        let db = self.work.database(*db)?;
        if skips_value(&self.work.origin.plan.skipped, payload) {
            self.work.progress.count_skipped(true);
            return Ok(());
        }
        if payload.len() > RESTORED_BYTES_MAX {
            let is_staged = self.work.origin.plan.method() == Method::Scan;
            let key = key.clone();
            match decoding(payload.len(), move || values::divide(db, &key, is_staged)).await? {
                Ok(Some(batches)) => return self.extend(batches).await,
                Ok(None) => {}
                Err(error) => {
                    return stop(format!(
                        "cannot read \"{}\" ({error}): leave it out with --skip-keys",
                        printable(name)
                    ));
                }
            }
        }
        let expiry = expiry_ms.unwrap_or(0).to_string();
        self.push(db, Id::Restore, &[name, expiry.as_bytes(), payload, b"REPLACE", b"ABSTTL"]);
        self.send_full().await
    }

    /// Adds a piece to a key.
    pub async fn add(&mut self, db: u64, name: Bytes, piece: Piece) -> Result<(), Halt> {
        let db = self.work.database(db)?;
        let encoded_bytes = if let Piece::Elements(payload) = &piece { payload.len() } else { 0 };
        let batches = decoding(encoded_bytes, move || values::add(db, &name, &piece)).await?;
        self.extend(batches.map_err(|error| Halt::Stop(error.into()))?).await
    }

    pub async fn expire(&mut self, db: u64, name: &[u8], expiry_ms: Option<u64>) -> Result<(), Halt> {
        if let Some(when_ms) = expiry_ms {
            self.push(self.work.database(db)?, Id::Pexpireat, &[name, when_ms.to_string().as_bytes()]);
        }
        self.send_full().await
    }

    async fn send_full(&mut self) -> Result<(), Halt> {
        let last = self.batches.pop();
        for batch in std::mem::replace(&mut self.batches, Vec::from_iter(last)) {
            self.steps.send(batch, self.steps.position() + 1, None).await?;
        }
        Ok(())
    }

    /// Waits until everything is committed.
    pub async fn flush(&mut self) -> Result<(), Halt> {
        if self.batches.last().is_some_and(|last| !last.is_empty()) {
            self.batches.push(Batch::default());
        }
        self.send_full().await?;
        self.steps.drain().await
    }
}
