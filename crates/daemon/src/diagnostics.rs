//! Collects what a bug report needs from this process: its configuration, metrics, recent log lines and machine.

use std::fs;

use proto::v1::{
    DiagnosticsRequest, ProcessFiles,
    diagnostics_server::{self, DiagnosticsServer},
};
use tonic::{Request, Response, Status};

use crate::{build, config, env::Env, logging, memory::Budget, tls::Role};

/// The command by which the relay asks a proxy.
pub const COMMAND: &str = "DIAGNOSTICS";
/// The name of the file with the options that differ from their defaults.
pub const CONFIGURATION: &str = "configuration.toml";
/// The files of the kernel that tell about the machine and its load.
const SYSTEM_FILES: [&str; 9] = [
    "/proc/version",
    "/proc/loadavg",
    "/proc/meminfo",
    "/proc/diskstats",
    "/proc/pressure/cpu",
    "/proc/pressure/io",
    "/proc/pressure/memory",
    "/proc/self/limits",
    "/proc/self/status",
];

/// Adds the configuration of a role to those that are collected.
pub fn note_options<T: config::Options>(env: &Env, options: &T) {
    env.local.configurations.by_section.lock().insert(T::SECTION, config::summary(options));
}

pub fn collect(env: &Env) -> ProcessFiles {
    let own = &env.local.configurations;
    let configurations = own.by_section.lock().clone();
    let configuration =
        configurations.iter().map(|(section, text)| format!("[{section}]\n{text}\n")).collect();
    let metrics = [Role::Meta, Role::Storage, Role::Proxy]
        .into_iter()
        .filter_map(|role| env.parts.metrics(role))
        .collect();
    let mut system = format!(
        "version: {}\nusable cores: {}\nmemory budget: {} bytes\nclock: {} ms\n",
        build::version(),
        env.cores,
        Budget::of_process().total,
        env.clock.now_ms()
    );
    system.extend(
        SYSTEM_FILES.iter().filter_map(|path| Some(format!("\n{path}:\n{}", fs::read_to_string(path).ok()?))),
    );
    let files = [
        (CONFIGURATION, configuration),
        ("metrics.txt", metrics),
        ("log.txt", logging::recent_lines()),
        ("system.txt", system),
    ];
    ProcessFiles {
        process: *own.process.get_or_init(|| env.entropy.next_u64()),
        files: files.into_iter().map(|(name, text)| (name.to_owned(), text)).collect(),
    }
}

pub struct Service(Env);

pub fn service(env: &Env) -> DiagnosticsServer<Service> {
    DiagnosticsServer::new(Service(env.clone()))
}

#[tonic::async_trait]
impl diagnostics_server::Diagnostics for Service {
    async fn collect(&self, _: Request<DiagnosticsRequest>) -> Result<Response<ProcessFiles>, Status> {
        Ok(Response::new(collect(&self.0)))
    }
}
