//! Runs a member or a server as a thread of this process.

use std::{ffi::OsString, io};

use daemon::{
    config::{self, Options, Sources},
    env::Env,
    process::{CancellationToken, block_on},
    service::{Handle, Service},
};

use crate::{arguments::Arguments, layout::Role};

/// Starts a member of `role` on a new thread, or a combined server if there is no role.
pub(crate) fn start(name: &str, role: Option<Role>, arguments: Arguments) -> io::Result<Handle> {
    Handle::thread(name, move |stop| match role {
        Some(Role::Meta) => serve(load::<meta::Options>(arguments)?, stop),
        Some(Role::Storage) => serve(load::<storage_node::Options>(arguments)?, stop),
        Some(Role::Proxy) => serve(load::<proxy::Options>(arguments)?, stop),
        None => serve(server::Config::load(arguments.flags, arguments.variables)?, stop),
    })
}

fn load<T: Options>(Arguments { flags, variables }: Arguments) -> anyhow::Result<T> {
    let arguments = std::iter::once(T::PROGRAM.to_owned()).chain(flags).map(OsString::from).collect();
    Ok(config::load::<T>(&Sources { arguments, variables })?.options)
}

fn serve(service: impl Service, stop: CancellationToken) -> anyhow::Result<()> {
    block_on(service.serve(Env::real(), stop))?
}
