//! Checks of the repository itself: its structure, and its documents.

mod architecture;
mod configuration;
