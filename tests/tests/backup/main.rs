//! Backups and restores of real clusters, through `miraft backup`; exports and imports.

mod bucket;
mod control;
mod export;
mod faults;
mod gateway;
mod import;
mod live;
mod moments;
mod moves;
mod power_cuts;
mod restore;
mod s3;
mod sharing;
mod support;
mod undo;
mod weed;
mod writers;
