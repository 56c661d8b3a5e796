//! An empty crate whose manifest turns on every feature that some crate of the workspace needs (ADR 6).
//!
//! Each crate has it as a dev-dependency, so its tests use the same compiled dependencies as those of the whole
//! workspace. The product does not depend on it.
