//! Runs a member as a thread of this process.

use std::{ffi::OsString, io};

use daemon::{
    config::{self, Options, Sources},
    env::Env,
    process::{CancellationToken, block_on},
    service::{Handle, Service},
};

use crate::layout::{MemberId, Role};

/// Starts a member on a new thread, with the given command line.
pub(crate) fn start(id: MemberId, arguments: Vec<String>) -> io::Result<Handle> {
    Handle::thread(&id.to_string(), move |stop| match id.role {
        Role::Meta => serve::<meta::Options>(arguments, stop),
        Role::Storage => serve::<storage_node::Options>(arguments, stop),
        Role::Proxy => serve::<proxy::Options>(arguments, stop),
    })
}

fn serve<T: Options + Service>(arguments: Vec<String>, stop: CancellationToken) -> anyhow::Result<()> {
    let arguments = std::iter::once(T::PROGRAM.to_owned()).chain(arguments).map(OsString::from).collect();
    let loaded = config::load::<T>(&Sources { arguments, variables: Vec::new() })?;
    block_on(loaded.options.serve(Env::real(), stop))?
}
