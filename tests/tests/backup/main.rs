//! Backups and restores of real clusters, through `miraft backup`.

mod bucket;
mod control;
mod faults;
mod gateway;
mod moments;
mod power_cuts;
mod restore;
mod s3;
mod sharing;
mod support;
mod weed;
mod writers;
