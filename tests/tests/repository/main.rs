//! Checks of the repository itself: its structure, and its documents.

mod architecture;
mod builds;
mod checkouts;
mod configuration;
mod preflight;
mod release;
mod runner;
