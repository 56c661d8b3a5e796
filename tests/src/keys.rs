//! Writes keys in batches and later verifies that they survived the faults of a test.

use test_kit::TIMEOUT;

use crate::{
    resp::{Connection, Value, encode},
    wait,
};

const KEYS_IN_BATCH: usize = 40;

/// The batches of keys that were written and must still exist.
#[derive(Debug, Default)]
pub struct Keys {
    /// The number of batches written so far, which is also the number of the next batch.
    written: usize,
    expected: Vec<usize>,
}

/// A point in time, expressed as the number of batches written until then.
#[derive(Debug, Clone, Copy)]
pub struct Moment(usize);

impl Keys {
    pub fn now(&self) -> Moment {
        Moment(self.written)
    }

    /// Stops expecting the batches written since `moment`, because the test has destroyed every copy of them.
    pub fn forget_since(&mut self, Moment(moment): Moment) {
        self.expected.retain(|batch| *batch < moment);
    }

    /// Writes a batch of keys through the plain listener at `proxy`, retrying until all writes succeed.
    pub async fn write(&mut self, proxy: &str) {
        let batch = self.written;
        let sets: Vec<_> =
            keys_of(batch).map(|key| encode(["SET", key.as_str(), &batch.to_string()])).collect();
        answers(proxy, &sets).await;
        self.written += 1;
        self.expected.push(batch);
    }

    /// Reads all expected keys through `proxy`, retrying on errors, and panics if a key is missing or wrong.
    pub async fn assert_there(&self, proxy: &str) {
        let expected = self.expected.iter().flat_map(|batch| keys_of(*batch).map(move |key| (key, batch)));
        let expected: Vec<(String, String)> = expected.map(|(key, batch)| (key, batch.to_string())).collect();
        let gets: Vec<_> = expected.iter().map(|(key, _)| encode(["GET", key.as_str()])).collect();
        let replies = answers(proxy, &gets).await;
        let all = expected.iter().zip(&replies);
        let wrong: Vec<_> = all.filter(|((_, value), reply)| reply.text() != *value).collect();
        assert!(wrong.is_empty(), "{} of {} keys are lost: {:?} …", wrong.len(), gets.len(), wrong.first());
    }
}

fn keys_of(batch: usize) -> impl Iterator<Item = String> {
    (0..KEYS_IN_BATCH).map(move |number| format!("batch:{batch}:{number}"))
}

/// Sends the commands as a pipeline, retrying until no reply is an error, and returns the replies.
async fn answers(proxy: &str, commands: &[Vec<u8>]) -> Vec<Value> {
    wait::until("all keys are served", TIMEOUT, async || {
        let mut connection = Connection::open(proxy).await.map_err(|error| error.to_string())?;
        let replies = connection.pipeline(commands).await.map_err(|error| error.to_string())?;
        match replies.iter().find_map(Value::error) {
            Some(error) => Err(error.to_owned()),
            None => Ok(replies),
        }
    })
    .await
}
