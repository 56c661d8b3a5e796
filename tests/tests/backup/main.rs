//! Backups and restores of real clusters, through `miraft backup`.

// Until all modules have arrived.
#![allow(dead_code)]

mod control;
mod restore;
mod support;
