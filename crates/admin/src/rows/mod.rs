//! The reports about a cluster's state. Each is a pure function of what meta reports, and its JSON form is stable.

pub mod groups;
pub mod nodes;
pub mod slots;
pub mod status;
