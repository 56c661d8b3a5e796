//! Improves the error messages for options given to `miraft server` in the wrong place or under a Redis name,
//! by naming the right place.

use clap::error::{ContextKind, ContextValue, ErrorKind};
use daemon::config::{ConfigError, Field, GivenAt, Options as _, Problem, own_name};

/// Improves the hints for unknown top-level keys of the file and unknown `MIRAFT_SERVER_` variables.
pub(crate) fn above_tables(error: ConfigError) -> ConfigError {
    corrected(error, |given_at, name| match name {
        "logging" | "log" => Some("write `log_level`, above the tables".to_owned()),
        "cluster" => {
            Some("name the hosts with `join`, above the tables [meta], [storage] and [proxy]".to_owned())
        }
        "cluster_enabled" => Some("write `standalone = true` for a standalone Redis at port 6379".to_owned()),
        "slots" => {
            Some("leave it out: proxies share the slots by themselves (`miraft cluster slots`)".to_owned())
        }
        _ => {
            let (section, field) = place(name)?;
            Some(match given_at {
                GivenAt::Variable(_) => format!("here it is `{}`: {}", field.variable(section), field.help()),
                _ => format!("write `{}` into the table [{section}]: {}", field.name, field.help()),
            })
        }
    })
}

/// Improves the hints for logging options that were put into a role's table or variables.
pub(crate) fn in_table(error: ConfigError) -> ConfigError {
    corrected(error, |given_at, name| {
        let name = ["log_level", "log_format"].into_iter().find(|own| name.ends_with(own))?;
        Some(match given_at {
            GivenAt::Variable(_) => {
                format!("all roles share one log: use `MIRAFT_SERVER_{}`", name.to_uppercase())
            }
            _ => "write it above the tables: all roles share one log".to_owned(),
        })
    })
}

/// Replaces the hint of each unknown-key error with the one that `advice` returns, if any.
fn corrected(mut error: ConfigError, advice: impl Fn(&GivenAt, &str) -> Option<String>) -> ConfigError {
    for problem in &mut error.problems {
        let Problem::UnknownKey { given_at, key, fix } = problem else { continue };
        let name = key.strip_prefix("MIRAFT_SERVER_").unwrap_or(key).to_lowercase().replace('-', "_");
        if let Some(better) = advice(given_at, &name) {
            *fix = better;
        }
    }
    error
}

/// Adds a hint to clap's error for an unknown flag of `miraft server` that is an option of one of its roles.
pub(crate) fn of_flag(mut error: clap::Error) -> clap::Error {
    let Some(ContextValue::String(flag)) = error.get(ContextKind::InvalidArg) else { return error };
    let flag = flag.split([' ', '=']).next().unwrap_or_default();
    let place = place(&flag.trim_start_matches('-').to_lowercase().replace('-', "_"));
    if let (ErrorKind::UnknownArgument, Some((section, field))) = (error.kind(), place) {
        let tip = format!(
            "that is `{}` in the table [{section}] of the file, or the variable {}",
            field.name,
            field.variable(section)
        );
        error.remove(ContextKind::SuggestedArg);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

/// Returns the section and description of the role's option with this name. The proxy's options are searched
/// first.
fn place(name: &str) -> Option<(&'static str, &'static Field)> {
    let name = own_name(name);
    let roles = [
        (proxy::Options::SECTION, proxy::Options::FIELDS),
        (storage_node::Options::SECTION, storage_node::Options::FIELDS),
        (meta::Options::SECTION, meta::Options::FIELDS),
    ];
    roles.into_iter().find_map(|(section, fields)| Some((section, fields.iter().find(|f| f.name == name)?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fix(correct: fn(ConfigError) -> ConfigError, key: &str) -> String {
        let given_at = match key.starts_with("MIRAFT_") {
            true => GivenAt::Variable(key.to_owned()),
            false => GivenAt::File { path: "miraft.toml".into(), line: 3 },
        };
        let problem = Problem::UnknownKey { given_at, key: key.to_owned(), fix: "as before".to_owned() };
        let error = ConfigError { program: "miraft server", problems: vec![problem] };
        match correct(error).problems.remove(0) {
            Problem::UnknownKey { fix, .. } => fix,
            other => panic!("{other}"),
        }
    }

    #[test]
    fn options_of_roles_lead_to_their_tables() {
        assert!(fix(above_tables, "num_shards").starts_with("write `groups` into the table [meta]"));
        assert!(fix(above_tables, "maxmemory").starts_with("write `maxmemory` into the table [proxy]"));
        for key in ["port", "bind", "addr", "listen"] {
            assert!(fix(above_tables, key).starts_with("write `listen` into the table [proxy]"), "{key}");
        }
        assert!(fix(above_tables, "groups").contains("[meta]"));
        assert!(fix(above_tables, "MIRAFT_SERVER_PORT").starts_with("here it is `MIRAFT_PROXY_LISTEN`"));
        assert!(fix(above_tables, "logging").contains("`log_level`"));
        assert!(fix(above_tables, "slots").contains("by themselves"));
        assert_eq!(fix(above_tables, "data_dri"), "as before");
    }

    #[test]
    fn the_log_belongs_to_the_process() {
        assert!(fix(in_table, "log_format").starts_with("write it above the tables"));
        assert!(fix(in_table, "MIRAFT_META_LOG_LEVEL").ends_with("`MIRAFT_SERVER_LOG_LEVEL`"));
        assert_eq!(fix(in_table, "lissen"), "as before");
    }

    #[test]
    fn a_flag_of_another_server_leads_to_the_table() {
        let refused =
            crate::command().try_get_matches_from(["miraft server", "--host", "0.0.0.0"]).unwrap_err();
        let text = of_flag(refused).to_string();
        assert!(
            text.contains("`listen` in the table [proxy]") && text.contains("MIRAFT_PROXY_LISTEN"),
            "{text}"
        );
    }
}
