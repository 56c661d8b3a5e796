//! Backups and restores of real clusters, through `miraft backup`.

mod control;
mod faults;
mod moments;
mod power_cuts;
mod restore;
mod s3;
mod support;
mod writers;
