//! The bounded records that a process has yet to send. Repeated refusals share one record.

use crate::{Class, Record};

/// The most waiting records of a class, and of a class of refusals.
const RECORDS_MAX: usize = 8192;
const REFUSALS_MAX: usize = 128;
/// The most waiting refusals of a class from one host that name their user.
const REFUSALS_OF_HOST_MAX: usize = 16;
/// The user of a record that stands for the further refusals of a host.
const OTHERS: &str = "(others)";

#[derive(Default)]
pub struct Queue {
    records: [Vec<Record>; Class::ALL.len()],
    /// The number of records of each class that have found no room.
    dropped: [u64; Class::ALL.len()],
}

impl Queue {
    pub fn push(&mut self, mut record: Record) {
        let at = record.class as usize;
        let is_refusal = matches!(record.class, Class::Denied | Class::FailedLogin);
        let waiting = &mut self.records[at];
        if is_refusal {
            let is_same = |known: &Record, record: &Record| {
                (known.host(), known.via, &known.user, &known.action, &known.details)
                    == (record.host(), record.via, &record.user, &record.action, &record.details)
            };
            if !waiting.iter().any(|known| is_same(known, &record))
                && waiting.iter().filter(|known| known.host() == record.host()).count()
                    >= REFUSALS_OF_HOST_MAX
            {
                (record.user, record.details) = (OTHERS.to_owned(), String::new());
            }
            if let Some(known) = waiting.iter_mut().find(|known| is_same(known, &record)) {
                known.count += 1;
                return;
            }
        }
        if waiting.len() < if is_refusal { REFUSALS_MAX } else { RECORDS_MAX } {
            waiting.push(record);
        } else {
            self.dropped[at] += 1;
        }
    }

    pub fn is_empty(&self) -> bool {
        self.records.iter().all(Vec::is_empty)
    }

    /// Returns true if a class should not wait for more records.
    pub fn is_urgent(&self, class: Class) -> bool {
        self.records[class as usize].len() >= if class == Class::Admin { 1 } else { RECORDS_MAX / 8 }
    }

    /// Takes the records of a class, followed by one for those that were dropped.
    pub fn take(&mut self, class: Class, now_ms: u64) -> Vec<Record> {
        let mut records = std::mem::take(&mut self.records[class as usize]);
        if let count @ 1.. = std::mem::take(&mut self.dropped[class as usize]) {
            let details = "they came faster than a meta node took them".to_owned();
            records.push(Record::dropped(now_ms, class, count, details));
        }
        records
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Via;

    fn login(host: usize, user: usize) -> Record {
        let (address, user) = (format!("host{host}:{user}"), format!("user{user}"));
        Record { address, user, ..Record::new(0, Class::FailedLogin, Via::Resp, "AUTH") }
    }

    #[test]
    fn a_flood_is_counted_and_leaves_room_for_other_hosts_and_classes() {
        let mut queue = Queue::default();
        (0..100_000).for_each(|user| queue.push(login(0, user)));
        queue.push(login(1, 7));
        (2..1000).for_each(|host| queue.push(login(host, 0)));
        queue.push(Record::new(0, Class::Admin, Via::Resp, "FLUSHALL"));
        let taken = queue.take(Class::FailedLogin, 5);
        assert_eq!(taken.len(), REFUSALS_MAX + 1);
        assert_eq!(taken.iter().map(|record| record.count).sum::<u64>(), 100_999);
        assert!(taken.contains(&login(1, 7)) && taken[REFUSALS_MAX].is_of_dropped());
        assert_eq!(queue.take(Class::Admin, 5).len(), 1);
        assert!(queue.is_empty());
    }
}
