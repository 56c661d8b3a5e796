//! The errors of the commands for hash field expiry, such as HEXPIRE and HSETEX.

use std::borrow::Cow;

use super::{CommandError, one_line, shown};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FieldError {
    NoFields,
    /// The command, whose options may stand in any order, lacks FIELDS.
    MissingFields,
    TwoFields,
    /// FIELDS of the HEXPIRE family is followed by less than a count and a field.
    ShortFields,
    /// Fewer fields follow than `numfields` says.
    TooFewFields,
    /// `numfields` is not a positive integer, in the wording of HTTL, HGETDEL and most other commands.
    NoCount,
    /// `numfields` is not a positive integer, in the wording of the HEXPIRE family.
    NoNumFields,
    /// `numfields` is not a positive integer, in the wording of HSETEX and HGETEX.
    InvalidCount,
    /// The number of fields differs from `numfields`.
    Count,
    NegativeExpire,
    NoExpiry,
    TwoExpiries,
    TwoExpiriesOfHgetex,
    TwoExpireConditions,
    TwoConditions,
    UnknownArgument(Vec<u8>),
}

impl From<FieldError> for CommandError {
    fn from(error: FieldError) -> Self {
        Self::Field(error)
    }
}

impl FieldError {
    pub(super) fn text(&self) -> Cow<'static, [u8]> {
        let text: &'static str = match self {
            Self::UnknownArgument(word) => {
                return one_line([b"ERR unknown argument: ", shown(word, usize::MAX), b""]);
            }
            Self::NoFields => "ERR Mandatory argument FIELDS is missing or not at the right position",
            Self::NoCount => "ERR Number of fields must be a positive integer",
            Self::NoNumFields => "ERR Parameter `numFields` should be greater than 0",
            Self::InvalidCount => "ERR invalid number of fields",
            Self::Count => "ERR The `numfields` parameter must match the number of arguments",
            Self::NegativeExpire => "ERR invalid expire time, must be >= 0",
            Self::NoExpiry => "ERR missing expire time",
            Self::MissingFields => "ERR missing FIELDS argument",
            Self::TwoFields => "ERR FIELDS keyword specified multiple times",
            Self::ShortFields => "ERR FIELDS requires at least numfields and one field argument",
            Self::TooFewFields => "ERR wrong number of arguments",
            Self::TwoExpiriesOfHgetex => {
                "ERR Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified"
            }
            Self::TwoExpireConditions => "ERR Multiple condition flags specified",
            Self::TwoExpiries => "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified",
            Self::TwoConditions => "ERR Only one of FXX or FNX arguments can be specified",
        };
        Cow::Borrowed(text.as_bytes())
    }
}
