//! Writers whose every write is caused by the reply to the one before, and the checks of what they wrote.
//!
//! A writer numbers its writes and sends them to one group after another. Each write appends its number to a list
//! and increments a total beside it. At any instant, a cluster has every acknowledged write up to its newest one.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use miraft_tests::{
    cluster::TestCluster,
    resp::{Connection, Value, encode},
    wait,
};
use parking_lot::Mutex;
use tokio::{task::JoinHandle, time::sleep};
use tokio_util::sync::CancellationToken;

use crate::support::TIMEOUT;

const WRITERS: usize = 3;
/// The number of writes after which a writer pauses. Writes in between follow each other as closely as possible.
const BURST: usize = 6;
const PAUSE: Duration = Duration::from_millis(10);

/// One writer's knowledge of its writes.
#[derive(Default)]
struct Record {
    sent: usize,
    acknowledged: Vec<usize>,
    /// The error replies and lost connections.
    failures: Vec<String>,
}

/// The number of writes of each writer up to some time.
pub type Progress = [usize; WRITERS];

pub struct Writers {
    /// A hash tag for each group of the cluster that is written to.
    tags: Vec<String>,
    records: [Arc<Mutex<Record>>; WRITERS],
    stop: CancellationToken,
    tasks: Vec<JoinHandle<()>>,
}

impl Writers {
    pub async fn start(cluster: &TestCluster) -> Self {
        let tag_in = |group: &topology::Group| {
            let mut tags = (0..).map(|number| format!("{{{number}}}"));
            tags.find(|tag| group.slots.contains(topology::slot_of(tag.as_bytes()))).unwrap()
        };
        let tags: Vec<_> = cluster.state().await.unwrap().groups.values().map(tag_in).collect();
        let (records, stop) = (<[Arc<Mutex<Record>>; WRITERS]>::default(), CancellationToken::new());
        let start = |(writer, record): (usize, &Arc<_>)| {
            let keys = tags.iter().map(|tag| keys(tag, writer)).collect();
            tokio::spawn(write(cluster.plain(), keys, Arc::clone(record), stop.clone()))
        };
        let tasks = records.iter().enumerate().map(start).collect();
        Self { tags, records, stop, tasks }
    }

    /// Returns how far each writer has come, up to its last acknowledged write.
    pub fn acknowledged(&self) -> Progress {
        self.records.each_ref().map(|record| record.lock().acknowledged.last().map_or(0, |last| last + 1))
    }

    pub fn sent(&self) -> Progress {
        self.records.each_ref().map(|record| record.lock().sent)
    }

    /// Waits until each writer has had a new write acknowledged in every group.
    pub async fn go_on(&self) {
        let counts = || self.records.each_ref().map(|record| record.lock().acknowledged.len());
        let goals = counts().map(|count| count + 2 * self.tags.len());
        let are_reached = async || counts().iter().zip(&goals).all(|(count, goal)| count >= goal);
        wait::until_true("writes go on", TIMEOUT, are_reached).await;
    }

    /// Lets each writer finish its current write.
    pub async fn stop(&mut self) {
        self.stop.cancel();
        for task in self.tasks.drain(..) {
            task.await.unwrap();
        }
    }

    #[track_caller]
    pub fn assert_no_write_failed(&self) {
        for record in &self.records {
            assert_eq!(record.lock().failures.first(), None);
        }
    }

    /// Panics unless `cluster` has the writes as they were at one instant between `earliest` and `latest`, each
    /// once. The cluster must not change meanwhile.
    pub async fn assert_instant(&self, cluster: &TestCluster, earliest: Progress, latest: Progress) {
        let mut client = cluster.connect().await;
        for (writer, record) in self.records.iter().enumerate() {
            let mut found = BTreeSet::<usize>::new();
            for [list, total] in self.tags.iter().map(|tag| keys(tag, writer)) {
                let numbers = client.run(&format!("LRANGE {list} 0 -1")).await.unwrap();
                assert_eq!(numbers.error(), None);
                for number in numbers.items().iter().map(|number| number.text().parse().unwrap()) {
                    assert!(found.insert(number), "{list} has {number} twice");
                }
                let counted = client.run(&format!("GET {total}")).await.unwrap().text();
                assert_eq!(counted.parse().unwrap_or(0), numbers.items().len(), "{total}");
            }
            let end = found.last().map_or(0, |last| last + 1);
            let possible = earliest[writer]..=latest[writer];
            assert!(possible.contains(&end), "writer {writer} has come to {end}, not to {possible:?}");
            let is_lost = |number: &usize| *number < end && !found.contains(number);
            let lost = record.lock().acknowledged.iter().copied().find(is_lost);
            assert_eq!(lost, None, "writer {writer} lacks a cause of its write {}", end - 1);
        }
    }
}

/// Returns the names of a writer's list and total in one group.
fn keys(tag: &str, writer: usize) -> [String; 2] {
    ["list", "total"].map(|kind| format!("{tag}{kind}:{writer}"))
}

async fn write(proxy: String, keys: Vec<[String; 2]>, record: Arc<Mutex<Record>>, stop: CancellationToken) {
    while !stop.is_cancelled() {
        sleep(PAUSE).await;
        let Ok(mut client) = Connection::open(&proxy).await else { continue };
        while !stop.is_cancelled() {
            let number = record.lock().sent;
            record.lock().sent += 1;
            let [list, total] = &keys[number % keys.len()];
            let commands = ["MULTI", &format!("RPUSH {list} {number}"), &format!("INCR {total}"), "EXEC"]
                .map(|command| encode(command.split(' ')));
            match client.pipeline(&commands).await.as_deref() {
                Ok([.., Value::Array(replies)]) if replies.iter().all(|reply| reply.int().is_some()) => {
                    record.lock().acknowledged.push(number);
                }
                failure => {
                    record.lock().failures.push(format!("{failure:?}"));
                    break;
                }
            }
            if number.is_multiple_of(BURST) {
                sleep(PAUSE).await;
            }
        }
    }
}
