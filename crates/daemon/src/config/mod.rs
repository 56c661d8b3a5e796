//! Configuration of a process: one flat struct, declared by [`options!`](crate::options) with a
//! type, a default and a doc comment for each field. From that one declaration come the TOML keys,
//! the environment variables, the flags, `--help`, `--dump-config` and the reference in the docs.
//!
//! A later layer overrides an earlier one: defaults, TOML file, environment, flags.
//!
//! Invariants: an unknown key or variable is an error; every problem of every layer is reported at
//! once; the only inputs are those that the caller passes in ([`Sources`]), and what the options name
//! ([`Inspection`]).

mod field;
mod flags;
mod foreign;
mod inspection;
mod layers;
mod load;
mod problem;
mod render;
mod text;
mod units;

pub use field::{Field, GivenKeys, Kind, Options};
pub use flags::command;
pub use foreign::own_name;
pub use inspection::{Inspection, inspect, overlap};
pub use load::{Action, LoadError, Loaded, Sources, load, load_matched, load_table};
pub use problem::{ConfigError, GivenAt, Problem};
pub use render::{SECRET_PARAMETERS, dump, may_have_login, reference, summary};
pub use text::read as read_text;
pub use units::Quantity;

/// Declares the options of a process.
///
/// ```
/// daemon::options! {
///     /// Options of the kettle.
///     pub struct Options("miraft-kettle", "kettle") {
///         /// The address to listen on.
///         pub listen: String = "127.0.0.1:0".to_owned(),
///         /// The timeout in milliseconds.
///         #[advanced]
///         pub deadline_ms: u64 = 5_000,
///         /// The addresses of the peers.
///         pub peers: Vec<String> = Vec::new(),
///         /// Health and metrics; off when absent.
///         pub http_listen: Option<String> = None,
///     }
/// }
/// assert_eq!(Options::default().deadline_ms, 5_000);
/// ```
///
/// The two strings are the program's name and its section: the section names the environment
/// variables (`MIRAFT_KETTLE_DEADLINE_MS`). A trailing `check = path` names a
/// `fn(&Options) -> Vec<(&'static str, String)>` that reports keys whose values do not fit together. A further
/// `inspect = path` names a `fn(&Options, &mut Inspection)` that looks at the files and addresses in them. After that,
/// `given = name` adds a field with the [`GivenKeys`].
///
/// `--help` lists an option that is marked `#[advanced]` after the common ones and those for TLS.
///
/// Field types: integers, floats, `bool`, `String`, `PathBuf`, enums that serialise as a string,
/// and `Vec` or `Option` of these. An integer whose name says its unit also takes text with a unit ([`Quantity`]).
#[macro_export]
macro_rules! options {
    (
        $(#[$meta:meta])*
        $vis:vis struct $name:ident($program:literal, $section:literal $(, check = $check:path $(, inspect = $inspect:path $(, given = $given:ident)?)?)?) {
            $( $(#[doc = $doc:literal])+ $(#[advanced $($advanced:literal)?])? $fvis:vis $field:ident : $ty:ty = $default:expr ),+ $(,)?
        }
    ) => {
        $(#[$meta])*
        #[derive(Debug, Clone, PartialEq, $crate::config::serde::Serialize, $crate::config::serde::Deserialize)]
        #[serde(crate = "daemon::config::serde", default, deny_unknown_fields)]
        $vis struct $name {
            $( $(#[doc = $doc])+ $fvis $field: $ty, )+
            $($($(
                #[serde(skip)]
                pub $given: $crate::config::GivenKeys,
            )?)?)?
        }

        impl ::std::default::Default for $name {
            fn default() -> Self {
                Self { $( $field: $default, )+ $($($( $given: ::std::default::Default::default(), )?)?)? }
            }
        }

        impl $crate::config::Options for $name {
            const PROGRAM: &'static str = $program;
            const SECTION: &'static str = $section;
            const FIELDS: &'static [$crate::config::Field] = &[
                $( $crate::config::Field {
                    name: stringify!($field),
                    rust_type: stringify!($ty),
                    doc: concat!($($doc, "\n"),+),
                    is_advanced: !concat!($("advanced", $($advanced)?)?).is_empty(),
                }, )+
            ];
            $(
                fn check(&self) -> Vec<(&'static str, String)> { $check(self) }
                $(
                    fn inspect(&self, inspection: &mut $crate::config::Inspection) { $inspect(self, inspection) }
                    $( fn note_given(&mut self, keys: $crate::config::GivenKeys) { self.$given = keys; } )?
                )?
            )?
        }
    };
}

#[doc(hidden)]
pub use serde;
