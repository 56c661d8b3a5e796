//! Converts between the cluster-wide CONFIG parameters and the settings in the cluster state.

use topology::{AcrossGroups, Classes, ClusterState, DATABASES_MAX, EvictionPolicy, Setting};

use super::{SetError, index_of, parameters::INT_MAX, parse_memory, parse_number};

/// Parses the value of a cluster-wide parameter. Returns `None` if `name` is not one.
pub fn parse(name: &str, value: &[u8]) -> Option<Result<Setting, SetError>> {
    let number = |min, max| parse_number(value, min, max, false);
    Some(match name {
        "maxmemory" => {
            let bytes = parse_memory(value).and_then(|bytes| u64::try_from(bytes).ok());
            bytes
                .map(Setting::Maxmemory)
                .ok_or_else(|| SetError::Refused("argument must be a memory value".into()))
        }
        "maxmemory-policy" => index_of(value, &EvictionPolicy::NAMES)
            .map(|at| Setting::MaxmemoryPolicy(EvictionPolicy::ALL[at])),
        "maxmemory-samples" => number(1, INT_MAX).map(|samples| Setting::MaxmemorySamples(samples as u32)),
        "lfu-log-factor" => number(0, INT_MAX).map(|factor| Setting::LfuLogFactor(factor as u32)),
        "lfu-decay-time" => number(0, INT_MAX).map(|minutes| Setting::LfuDecayTime(minutes as u32)),
        "databases" => number(1, DATABASES_MAX.into()).map(|count| Setting::Databases(count as u8)),
        "across-groups" => {
            index_of(value, &AcrossGroups::NAMES).map(|at| Setting::AcrossGroups(AcrossGroups::ALL[at]))
        }
        "notify-keyspace-events" => {
            let classes = Classes::parse(value).map_err(|error| SetError::Refused(error.to_string()));
            classes.map(Setting::NotifyKeyspaceEvents)
        }
        _ => return None,
    })
}

/// Returns the value of the parameter `name` in the cluster state, or `None` if it is not cluster-wide.
pub fn value(state: &ClusterState, name: &str) -> Option<String> {
    let all =
        state.settings.to_list().into_iter().chain([Setting::NotifyKeyspaceEvents(state.notifications)]);
    all.map(Setting::show).find(|(known, _)| *known == name).map(|(_, value)| value)
}
