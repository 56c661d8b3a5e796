//! The gRPC services of a storage node. Each finds the replica of a request's group and passes the request on.

mod backup;
mod data;
mod duplex;
mod erase;
mod events;
mod export;
mod loans;
mod moves;
mod restore;

pub use self::{
    backup::BackupService,
    data::{DataService, LocalService},
    erase::EraseService,
    events::{EventsService, watch_leadership},
    export::ExportService,
    loans::LoansService,
    moves::MovesService,
    restore::RestoreService,
};
