//! The table of subscriptions: for each group, the topics (channels, patterns, key prefixes) and the proxy
//! streams whose clients subscribe to them.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound::{Included, Unbounded},
};

use bytes::Bytes;
use daemon::memory::{Holder, Purpose, Quota};
pub use proto::v1::TopicKind as Kind;
use topology::GroupId;

/// The maximum number of subscribed topics in one group. Subscriptions to further topics are refused.
const TOPICS_MAX: usize = 1 << 20;
/// The maximum total size of one group's topic names, in bytes. The limit is per group, so a new leader has
/// room for all topics that the previous leader had.
const NAMES_BYTES_MAX: usize = if cfg!(test) { 1 << 20 } else { 128 << 20 };
/// The estimated memory, in bytes, that a topic takes in addition to its name.
const TOPIC_BYTES: usize = 300;

/// The maximum number of bytes of topic names that one request matches against a pattern. Matching may be
/// slow and blocks all other subscribers and publishers.
const COMPARED_BYTES_MAX: usize = if cfg!(test) { 64 } else { 64 << 10 };

/// Returns the kind of a channel of SPUBLISH (`is_shard`) or PUBLISH.
pub fn channel_kind(is_shard: bool) -> Kind {
    if is_shard { Kind::Shard } else { Kind::Channel }
}

/// The error for a subscription to a new topic when the group has reached its limit of topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("too many topics")]
pub struct Full;

/// The number of subscribed clients on each proxy stream, by stream id.
type Streams = BTreeMap<u64, u64>;

/// The subscribed topics of one group. Names are copied, because a slice would keep the entire request in
/// memory.
#[derive(Debug)]
struct Group {
    channels: BTreeMap<Bytes, Streams>,
    patterns: BTreeMap<Bytes, Streams>,
    shards: BTreeMap<Bytes, Streams>,
    prefixes: BTreeMap<Bytes, Streams>,
    /// The total size of all topic names, in bytes.
    names_bytes: usize,
    memory: Holder,
}

impl Group {
    fn new(quota: &Quota) -> Self {
        Self {
            channels: BTreeMap::new(),
            patterns: BTreeMap::new(),
            shards: BTreeMap::new(),
            prefixes: BTreeMap::new(),
            names_bytes: 0,
            memory: quota.holder(Purpose::Subscriptions, usize::MAX),
        }
    }

    /// Records the size of all names, after topics were added or removed.
    fn set_names_bytes(&mut self, bytes: usize) {
        self.names_bytes = bytes;
        self.memory.set(bytes + self.len() * TOPIC_BYTES);
    }

    fn of_kind(&self, kind: Kind) -> &BTreeMap<Bytes, Streams> {
        match kind {
            Kind::Channel => &self.channels,
            Kind::Pattern => &self.patterns,
            Kind::Shard => &self.shards,
            Kind::Prefix => &self.prefixes,
        }
    }

    fn topics(&mut self, kind: Kind) -> &mut BTreeMap<Bytes, Streams> {
        match kind {
            Kind::Channel => &mut self.channels,
            Kind::Pattern => &mut self.patterns,
            Kind::Shard => &mut self.shards,
            Kind::Prefix => &mut self.prefixes,
        }
    }

    fn all(&mut self) -> [&mut BTreeMap<Bytes, Streams>; 4] {
        [&mut self.channels, &mut self.patterns, &mut self.shards, &mut self.prefixes]
    }

    fn len(&self) -> usize {
        self.channels.len() + self.patterns.len() + self.shards.len() + self.prefixes.len()
    }

    fn has_room(&self, name: &[u8]) -> bool {
        self.len() < TOPICS_MAX && self.names_bytes + name.len() <= NAMES_BYTES_MAX
    }
}

/// The recipients of a published message: the proxy streams to send it to, and the number of clients.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Recipients {
    pub streams: BTreeSet<u64>,
    /// The number of receiving clients. A client counts once for each of its matching subscriptions.
    pub receivers: u64,
}

impl Recipients {
    fn add(&mut self, streams: &Streams) {
        self.streams.extend(streams.keys());
        self.receivers += streams.values().sum::<u64>();
    }
}

/// The subscriptions of all groups that this node leads.
#[derive(Debug, Default)]
pub struct Subscriptions {
    quota: Quota,
    groups: BTreeMap<GroupId, Group>,
}

impl Subscriptions {
    pub fn new(quota: Quota) -> Self {
        Self { quota, groups: BTreeMap::new() }
    }

    /// Returns true if the group lacks this topic, and the memory for further ones.
    pub fn lacks_memory_for(&self, group: GroupId, kind: Kind, name: &[u8]) -> bool {
        self.groups.get(&group).is_some_and(|it| it.memory.is_full() && !it.of_kind(kind).contains_key(name))
    }

    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Returns true if the group has at least one subscription.
    pub fn has_group(&self, group: GroupId) -> bool {
        self.groups.contains_key(&group)
    }

    /// Returns the ids of the groups that have at least one subscription.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.groups.keys().copied()
    }

    /// Sets the number of clients on the proxy stream `stream` that subscribe to a topic. Zero unsubscribes
    /// the stream.
    pub fn subscribe(
        &mut self,
        stream: u64,
        number: GroupId,
        kind: Kind,
        name: &[u8],
        subscribers: u64,
    ) -> Result<(), Full> {
        if subscribers == 0 {
            self.unsubscribe(stream, number, kind, name);
            return Ok(());
        }
        let group = self.groups.entry(number).or_insert_with(|| Group::new(&self.quota));
        let has_room = group.has_room(name);
        let topics = group.topics(kind);
        if let Some(streams) = topics.get_mut(name) {
            streams.insert(stream, subscribers);
        } else if has_room {
            topics.insert(Bytes::copy_from_slice(name), Streams::from([(stream, subscribers)]));
            group.set_names_bytes(group.names_bytes + name.len());
        } else {
            if group.len() == 0 {
                self.groups.remove(&number);
            }
            return Err(Full);
        }
        Ok(())
    }

    fn unsubscribe(&mut self, stream: u64, number: GroupId, kind: Kind, name: &[u8]) {
        let Some(group) = self.groups.get_mut(&number) else { return };
        let topics = group.topics(kind);
        if let Some(streams) = topics.get_mut(name) {
            streams.remove(&stream);
            if streams.is_empty() {
                topics.remove(name);
                group.set_names_bytes(group.names_bytes - name.len());
            }
        }
        if group.len() == 0 {
            self.groups.remove(&number);
        }
    }

    pub fn recipients(&self, group: GroupId, kind: Kind, channel: &[u8]) -> Recipients {
        let mut recipients = Recipients::default();
        let Some(group) = self.groups.get(&group) else { return recipients };
        if kind == Kind::Shard {
            group.shards.get(channel).into_iter().for_each(|streams| recipients.add(streams));
            return recipients;
        }
        group.channels.get(channel).into_iter().for_each(|streams| recipients.add(streams));
        for (pattern, streams) in &group.patterns {
            if datatypes::glob::matches(pattern, channel) {
                recipients.add(streams);
            }
        }
        recipients
    }

    /// Returns true if any group has a subscription to a key prefix (broadcast client tracking).
    pub fn has_prefixes(&self) -> bool {
        self.groups.values().any(|group| !group.prefixes.is_empty())
    }

    /// Returns each subscribed key prefix of a group, with the ids of the streams that subscribe to it.
    pub fn prefixes(&self, group: GroupId) -> impl Iterator<Item = (&Bytes, impl Iterator<Item = u64>)> {
        let prefixes = self.groups.get(&group).into_iter().flat_map(|group| &group.prefixes);
        prefixes.map(|(prefix, streams)| (prefix, streams.keys().copied()))
    }

    /// Counts the clients that subscribe to `channel` by name in any group, plus those whose patterns in
    /// `group` match it.
    pub fn receivers(&self, group: GroupId, kind: Kind, channel: &[u8]) -> u64 {
        let is_shard = kind == Kind::Shard;
        let named = self.groups.values().filter_map(|group| match is_shard {
            true => group.shards.get(channel),
            false => group.channels.get(channel),
        });
        let patterns = self.groups.get(&group).filter(|_| !is_shard).map(|group| &group.patterns);
        let matching = patterns.into_iter().flatten();
        let matching = matching.filter(|(pattern, _)| datatypes::glob::matches(pattern, channel));
        named.chain(matching.map(|(_, streams)| streams)).flat_map(Streams::values).sum()
    }

    /// Returns the number of clients that subscribe to exactly this topic name in a group.
    pub fn subscribers(&self, group: GroupId, kind: Kind, name: &[u8]) -> u64 {
        let streams = self.groups.get(&group).and_then(|group| group.of_kind(kind).get(name));
        streams.into_iter().flat_map(Streams::values).sum()
    }

    /// Returns the number of subscribed topics of one kind in a group.
    pub fn count(&self, group: GroupId, kind: Kind) -> usize {
        self.groups.get(&group).map_or(0, |group| group.of_kind(kind).len())
    }

    /// Returns one page of the topic names that match `pattern`, starting at the name `from`, and the name at
    /// which the next page starts (`None` after the last page).
    pub fn names(
        &self,
        group: GroupId,
        kind: Kind,
        pattern: &[u8],
        from: &[u8],
    ) -> (Vec<Bytes>, Option<Bytes>) {
        let mut names = Vec::new();
        let mut compared = 0;
        let Some(group) = self.groups.get(&group) else { return (names, None) };
        for (name, _) in group.of_kind(kind).range::<[u8], _>((Included(from), Unbounded)) {
            if compared >= COMPARED_BYTES_MAX {
                return (names, Some(name.clone()));
            }
            compared += name.len() + size_of::<Bytes>();
            if datatypes::glob::matches(pattern, name) {
                names.push(name.clone());
            }
        }
        (names, None)
    }

    pub fn drop_stream(&mut self, stream: u64) {
        self.groups.retain(|_, group| {
            let mut freed = 0;
            for topics in group.all() {
                topics.retain(|name, streams| {
                    streams.remove(&stream);
                    freed += if streams.is_empty() { name.len() } else { 0 };
                    !streams.is_empty()
                });
            }
            group.set_names_bytes(group.names_bytes - freed);
            group.len() > 0
        });
    }

    /// Removes all subscriptions of a group and returns the ids of the streams that had any.
    pub fn drop_group(&mut self, group: GroupId) -> BTreeSet<u64> {
        let Some(mut group) = self.groups.remove(&group) else { return BTreeSet::new() };
        let streams = group.all().into_iter().flat_map(|topics| topics.values()).flat_map(|s| s.keys());
        streams.copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_and_kinds_are_separate() {
        let mut subscriptions = Subscriptions::default();
        subscriptions.subscribe(1, GroupId(5), Kind::Channel, b"a", 1).unwrap();
        subscriptions.subscribe(2, GroupId(5), Kind::Shard, b"a", 4).unwrap();
        subscriptions.subscribe(3, GroupId(5), Kind::Pattern, b"?", 8).unwrap();
        subscriptions.subscribe(4, GroupId(6), Kind::Channel, b"a", 16).unwrap();
        let recipients = |group, kind| {
            let found = subscriptions.recipients(group, kind, b"a");
            (found.streams.into_iter().collect::<Vec<_>>(), found.receivers)
        };
        assert_eq!(recipients(GroupId(5), Kind::Channel), (vec![1, 3], 9));
        assert_eq!(recipients(GroupId(5), Kind::Shard), (vec![2], 4));
        assert_eq!(recipients(GroupId(6), Kind::Channel), (vec![4], 16));
        assert_eq!(recipients(GroupId(7), Kind::Channel), (vec![], 0));
    }

    #[test]
    fn subscriptions_are_counted_and_listed_by_name() {
        let mut subscriptions = Subscriptions::default();
        let all: Vec<String> = (10..30).map(|number| format!("a{number}")).collect();
        for (stream, name) in (1..).zip(&all) {
            subscriptions.subscribe(stream, GroupId(5), Kind::Channel, name.as_bytes(), 2).unwrap();
            subscriptions.subscribe(1, GroupId(5), Kind::Channel, name.as_bytes(), 3).unwrap();
        }
        subscriptions.subscribe(1, GroupId(5), Kind::Pattern, b"a*", 9).unwrap();
        assert_eq!(subscriptions.subscribers(GroupId(5), Kind::Channel, b"a10"), 3);
        assert_eq!(subscriptions.subscribers(GroupId(5), Kind::Channel, b"a11"), 5);
        assert_eq!(
            [5, 6].map(|group| subscriptions.subscribers(GroupId(group), Kind::Shard, b"a11")),
            [0, 0]
        );
        let counts =
            [Kind::Channel, Kind::Pattern, Kind::Shard].map(|kind| subscriptions.count(GroupId(5), kind));
        assert_eq!((counts, subscriptions.count(GroupId(6), Kind::Channel)), ([20, 1, 0], 0));

        let (mut told, mut from, mut answers) = (Vec::new(), Some(Bytes::new()), 0);
        while let Some(first) = from {
            let (names, next) = subscriptions.names(GroupId(5), Kind::Channel, b"a?[02468]", &first);
            told.extend(names);
            (from, answers) = (next, answers + 1);
        }
        assert!(told.iter().eq(all.iter().step_by(2)), "{told:?}");
        assert!(answers > 5, "an answer is short");
        assert_eq!(subscriptions.names(GroupId(6), Kind::Channel, b"*", b""), (Vec::new(), None));
    }

    #[test]
    fn nothing_is_kept_without_subscribers() {
        let mut subscriptions = Subscriptions::default();
        let kinds = [Kind::Channel, Kind::Pattern, Kind::Shard, Kind::Prefix];
        for kind in kinds {
            subscriptions.subscribe(1, GroupId(5), kind, b"a", 1).unwrap();
            subscriptions.subscribe(2, GroupId(5), kind, b"a", 1).unwrap();
        }
        subscriptions.subscribe(1, GroupId(6), Kind::Channel, b"b", 1).unwrap();
        assert_eq!(subscriptions.drop_group(GroupId(6)), BTreeSet::from([1]));
        subscriptions.drop_stream(1);
        assert_eq!(subscriptions.prefixes(GroupId(5)).map(|(_, streams)| streams.count()).sum::<usize>(), 1);
        for kind in kinds {
            subscriptions.subscribe(2, GroupId(5), kind, b"a", 0).unwrap();
            subscriptions.subscribe(2, GroupId(5), kind, b"never", 0).unwrap();
        }
        assert!(subscriptions.is_empty() && !subscriptions.has_prefixes());
    }

    #[test]
    fn long_names_are_bounded_in_bytes() {
        let mut subscriptions = Subscriptions::default();
        let name = |letter: u8| vec![letter; NAMES_BYTES_MAX / 2];
        assert_eq!(
            subscriptions.subscribe(1, GroupId(5), Kind::Channel, &vec![b'x'; NAMES_BYTES_MAX + 1], 1),
            Err(Full)
        );
        assert!(subscriptions.is_empty());
        subscriptions.subscribe(1, GroupId(5), Kind::Channel, &name(b'a'), 1).unwrap();
        (1..=2).for_each(|stream| {
            subscriptions.subscribe(stream, GroupId(5), Kind::Pattern, &name(b'b'), 1).unwrap()
        });
        assert_eq!(subscriptions.subscribe(1, GroupId(5), Kind::Shard, b"c", 1), Err(Full));
        subscriptions.subscribe(1, GroupId(6), Kind::Shard, b"c", 1).unwrap();
        subscriptions.drop_stream(1);
        subscriptions.subscribe(1, GroupId(5), Kind::Channel, &name(b'c'), 1).unwrap();
        assert_eq!(subscriptions.subscribe(1, GroupId(5), Kind::Shard, b"c", 1), Err(Full));
        subscriptions.subscribe(1, GroupId(5), Kind::Channel, &name(b'c'), 0).unwrap();
        subscriptions.subscribe(1, GroupId(5), Kind::Shard, b"c", 1).unwrap();
    }

    #[test]
    fn the_topics_of_all_groups_have_one_share() {
        let quota = Quota::of(&daemon::memory::Budget::of(0));
        let mut subscriptions = Subscriptions::new(quota.clone());
        let mut fill = |group| {
            let names = (0u32..).map(u32::to_le_bytes);
            let subscribes = |name: &[u8; 4]| {
                !subscriptions.lacks_memory_for(group, Kind::Channel, name)
                    && subscriptions.subscribe(1, group, Kind::Channel, name, 1).is_ok()
            };
            names.take_while(subscribes).count()
        };
        let [first, second] = [5, 6].map(|group| fill(GroupId(group)));
        assert_eq!(first, quota.bytes_max(Purpose::Subscriptions).div_ceil(4 + TOPIC_BYTES));
        assert_eq!(second, first.div_ceil(4));
        assert!(!subscriptions.lacks_memory_for(GroupId(5), Kind::Channel, &[0; 4]), "the topic is known");
        subscriptions.drop_stream(1);
        assert_eq!(quota.bytes(Purpose::Subscriptions), 0);
    }
}
