//! The settings that hold for the whole cluster: the bound on stored data, eviction, the number of databases, and the
//! order across groups.

use serde::{Deserialize, Serialize};

use crate::{Classes, ClusterState, Refused};

/// The number of databases of a new cluster.
pub const DATABASES_DEFAULT: u8 = 16;
/// The most databases that a cluster can have. A store key has six bits for the number.
pub const DATABASES_MAX: u8 = 64;

/// The choice of the keys that are evicted when the stored data exceeds `maxmemory`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EvictionPolicy {
    VolatileLru,
    VolatileLfu,
    VolatileRandom,
    VolatileTtl,
    VolatileLrm,
    AllkeysLru,
    AllkeysLfu,
    AllkeysRandom,
    AllkeysLrm,
    #[default]
    Noeviction,
}

impl EvictionPolicy {
    /// The policies' names, in the order of the variants, which is that of Redis's error message.
    pub const NAMES: [&str; 10] = [
        "volatile-lru",
        "volatile-lfu",
        "volatile-random",
        "volatile-ttl",
        "volatile-lrm",
        "allkeys-lru",
        "allkeys-lfu",
        "allkeys-random",
        "allkeys-lrm",
        "noeviction",
    ];
    pub const ALL: [Self; 10] = [
        Self::VolatileLru,
        Self::VolatileLfu,
        Self::VolatileRandom,
        Self::VolatileTtl,
        Self::VolatileLrm,
        Self::AllkeysLru,
        Self::AllkeysLfu,
        Self::AllkeysRandom,
        Self::AllkeysLrm,
        Self::Noeviction,
    ];

    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }

    /// Returns true if only keys with an expiry are evicted.
    pub fn is_volatile(self) -> bool {
        matches!(
            self,
            Self::VolatileLru
                | Self::VolatileLfu
                | Self::VolatileRandom
                | Self::VolatileTtl
                | Self::VolatileLrm
        )
    }

    /// Returns true if keys are evicted by when or how often they were used.
    pub fn is_by_use(self) -> bool {
        matches!(self, Self::VolatileLru | Self::AllkeysLru) || self.is_lfu() || self.is_lrm()
    }

    /// Returns true if the least recently modified keys are evicted, so that reads do not count.
    pub fn is_lrm(self) -> bool {
        matches!(self, Self::VolatileLrm | Self::AllkeysLrm)
    }

    pub fn is_lfu(self) -> bool {
        matches!(self, Self::VolatileLfu | Self::AllkeysLfu)
    }
}

/// The promise for pipelines and divisible commands whose keys are in several groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AcrossGroups {
    /// Pipelines keep their order, and every command that writes or names its keys is atomic.
    #[default]
    Strict,
    /// Pipelines keep their order within each group, and commands such as MSET are atomic within each group.
    Fast,
}

impl AcrossGroups {
    pub const NAMES: [&str; 2] = ["strict", "fast"];
    pub const ALL: [Self; 2] = [Self::Strict, Self::Fast];

    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }

    pub fn is_strict(&self) -> bool {
        *self == Self::Strict
    }
}

/// The cluster-wide settings, under Redis's names where it has them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// The bound on the stored data of all groups together, in bytes; 0 means none.
    pub maxmemory: u64,
    pub maxmemory_policy: EvictionPolicy,
    /// The number of keys that are sampled for each evicted one.
    pub maxmemory_samples: u32,
    pub lfu_log_factor: u32,
    /// The minutes after which a key's access counter is decremented; 0 means never.
    pub lfu_decay_time: u32,
    /// The number of databases. It never shrinks, so that no key is out of reach.
    pub databases: u8,
    #[serde(skip_serializing_if = "AcrossGroups::is_strict")]
    pub across_groups: AcrossGroups,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            maxmemory: 0,
            maxmemory_policy: EvictionPolicy::Noeviction,
            maxmemory_samples: 5,
            lfu_log_factor: 10,
            lfu_decay_time: 1,
            databases: DATABASES_DEFAULT,
            across_groups: AcrossGroups::Strict,
        }
    }
}

impl Settings {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the changes that give another cluster these settings.
    pub fn to_list(self) -> Vec<Setting> {
        vec![
            Setting::Maxmemory(self.maxmemory),
            Setting::MaxmemoryPolicy(self.maxmemory_policy),
            Setting::MaxmemorySamples(self.maxmemory_samples),
            Setting::LfuLogFactor(self.lfu_log_factor),
            Setting::LfuDecayTime(self.lfu_decay_time),
            Setting::Databases(self.databases),
            Setting::AcrossGroups(self.across_groups),
        ]
    }
}

/// The value of one cluster-wide setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Setting {
    Maxmemory(u64),
    MaxmemoryPolicy(EvictionPolicy),
    MaxmemorySamples(u32),
    LfuLogFactor(u32),
    LfuDecayTime(u32),
    Databases(u8),
    NotifyKeyspaceEvents(Classes),
    AcrossGroups(AcrossGroups),
}

impl Setting {
    /// Returns the name of the setting's parameter, and its value as CONFIG GET shows it.
    pub fn show(self) -> (&'static str, String) {
        match self {
            Self::Maxmemory(bytes) => ("maxmemory", bytes.to_string()),
            Self::MaxmemoryPolicy(policy) => ("maxmemory-policy", policy.name().to_owned()),
            Self::MaxmemorySamples(samples) => ("maxmemory-samples", samples.to_string()),
            Self::LfuLogFactor(factor) => ("lfu-log-factor", factor.to_string()),
            Self::LfuDecayTime(minutes) => ("lfu-decay-time", minutes.to_string()),
            Self::Databases(count) => ("databases", count.to_string()),
            Self::NotifyKeyspaceEvents(classes) => ("notify-keyspace-events", classes.to_string()),
            Self::AcrossGroups(promise) => ("across-groups", promise.name().to_owned()),
        }
    }
}

impl ClusterState {
    /// Returns the promise for commands over several groups, or `None` if there is only one.
    pub fn across_groups(&self) -> Option<AcrossGroups> {
        let has_several = self.groups.len() > 1 || !self.moves.listed.is_empty();
        has_several.then_some(self.settings.across_groups)
    }

    /// Returns true if the cluster has this value of the setting.
    pub fn has_setting(&self, setting: Setting) -> bool {
        setting == Setting::NotifyKeyspaceEvents(self.notifications)
            || self.settings.to_list().contains(&setting)
    }

    pub(crate) fn configure(&mut self, setting: Setting) -> Result<(), Refused> {
        let settings = &mut self.settings;
        match setting {
            Setting::Maxmemory(bytes) => settings.maxmemory = bytes,
            Setting::MaxmemoryPolicy(policy) => settings.maxmemory_policy = policy,
            Setting::MaxmemorySamples(samples) => settings.maxmemory_samples = samples.max(1),
            Setting::LfuLogFactor(factor) => settings.lfu_log_factor = factor,
            Setting::LfuDecayTime(minutes) => settings.lfu_decay_time = minutes,
            Setting::Databases(count) if (settings.databases..=DATABASES_MAX).contains(&count) => {
                settings.databases = count;
            }
            Setting::Databases(_) => return Err(Refused::DatabaseCount { min: settings.databases }),
            Setting::NotifyKeyspaceEvents(classes) => self.notifications = classes,
            Setting::AcrossGroups(promise) => settings.across_groups = promise,
        }
        Ok(())
    }
}
