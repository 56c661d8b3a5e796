//! Maps option names of Redis and other servers to Miraft's, or to the reason why there is none, for hints in error
//! messages.

use super::field::Field;

/// Pairs of (option name in other servers, option name here).
const NAMES: [(&str, &str); 17] = [
    ("addr", "listen"),
    ("address", "listen"),
    ("bind", "listen"),
    ("host", "listen"),
    ("port", "listen"),
    ("dir", "data_dir"),
    ("io_threads", "workers"),
    ("threads", "workers"),
    ("password", "requirepass"),
    ("cluster_announce_ip", "announce_host"),
    ("cluster_announce_port", "announce_port"),
    ("cluster_announce_tls_port", "announce_port"),
    ("tls_port", "tls_listen"),
    ("tls_ca_cert_dir", "tls_ca_cert_file"),
    ("num_shards", "groups"),
    ("storage_compression", "compression"),
    ("timeout", "timeout_s"),
];

/// Pairs of (option name in other servers, advice), which apply unless the program has an option for it.
const REASONS: [(&str, &str); 6] = [
    ("num_shards", "here it is `groups`, an option of the meta nodes"),
    ("storage_compression", "here it is `compression`, an option of the storage nodes"),
    (
        "async_write",
        "remove it: a write is always acknowledged by a majority; `durability = \"os\"` on the storage nodes skips \
         the disk sync",
    ),
    ("batch_size", "remove it: commands are batched by themselves, as many as are waiting"),
    ("slot_ranges", "remove it: proxies share the slots by themselves (`miraft cluster slots`)"),
    ("output_compression", "remove it: RESP has no compression, so replies are sent as they are"),
];

/// Returns the other servers' names that are not the name of one of `fields`, each once.
pub(super) fn names(fields: &[Field]) -> impl Iterator<Item = &'static str> {
    let all: std::collections::BTreeSet<_> =
        NAMES.into_iter().chain(REASONS).map(|(foreign, _)| foreign).collect();
    all.into_iter().filter(|foreign| fields.iter().all(|field| field.name != *foreign))
}

/// Returns Miraft's name for another server's option, or `name` itself. `name` is in lower case, with `_`.
pub fn own_name(name: &str) -> &str {
    NAMES.into_iter().find(|(foreign, _)| *foreign == name).map_or(name, |(_, own)| own)
}

/// Returns the advice for another server's option name, in which `_` and `-` are alike. `spell` writes an option as
/// the user would.
pub(super) fn advice(fields: &[Field], name: &str, spell: impl Fn(&Field) -> String) -> Option<String> {
    let name = name.to_lowercase().replace('-', "_");
    let own = fields.iter().find(|field| field.name != name && field.name == own_name(&name));
    let reason =
        || REASONS.into_iter().find(|(foreign, _)| *foreign == name).map(|(_, reason)| reason.to_owned());
    own.map(|field| field.rename_hint(&spell(field))).or_else(reason)
}
