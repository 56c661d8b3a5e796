//! The errors of the commands on vector sets that contain numbers or a client's text.

use std::borrow::Cow;

use datatypes::vector_set::Filter;

use super::{CommandError, one_line};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VectorSetError {
    /// The dimensions of a vector, and those of the set.
    Dimensions(usize, usize),
    /// The dimensions of a vector, and those from which the set projects.
    ProjectedDimensions(usize, usize),
    /// The start of the wrong part of a filter.
    Filter(Vec<u8>),
    LargeFilter,
}

impl VectorSetError {
    pub(super) fn text(&self) -> Cow<'static, [u8]> {
        let text = match self {
            Self::Dimensions(given, own) => {
                format!("ERR Vector dimension mismatch - got {given} but set has {own}")
            }
            Self::ProjectedDimensions(given, own) => {
                format!(
                    "ERR Input dimension mismatch for projection - got {given} but projection expects {own}"
                )
            }
            Self::LargeFilter => format!(
                "ERR the FILTER exceeds the limit of {} bytes or {} levels: shorten it",
                Filter::BYTES_MAX,
                Filter::DEPTH_MAX
            ),
            Self::Filter(near) => {
                return one_line([b"ERR syntax error in FILTER expression near: ", near, b""]);
            }
        };
        Cow::Owned(text.into_bytes())
    }
}

impl From<VectorSetError> for CommandError {
    fn from(error: VectorSetError) -> Self {
        Self::VectorSet(error)
    }
}
