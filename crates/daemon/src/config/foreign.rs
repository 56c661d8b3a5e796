//! Maps option names of Redis and other servers to Miraft's, for hints in error messages.

use super::field::Field;

/// Pairs of (option name in other servers, option name here).
const NAMES: [(&str, &str); 13] = [
    ("addr", "listen"),
    ("address", "listen"),
    ("bind", "listen"),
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
];

/// Returns the other servers' names for this program's options, each with the option that it corresponds to.
pub(super) fn names(fields: &[Field]) -> impl Iterator<Item = (&'static str, &Field)> {
    let is_own = |name: &str| fields.iter().any(|field| field.name == name);
    NAMES
        .into_iter()
        .filter(move |(foreign, _)| !is_own(foreign))
        .filter_map(|(foreign, own)| Some((foreign, fields.iter().find(|field| field.name == own)?)))
}

/// Returns the option that another server's option name corresponds to. `_` and `-` are treated alike.
pub(super) fn find<'a>(fields: &'a [Field], name: &str) -> Option<&'a Field> {
    let name = name.to_lowercase().replace('-', "_");
    names(fields).find(|(foreign, _)| *foreign == name).map(|(_, field)| field)
}
