//! `miraft server`: the output, exit status and restart of the process around the crate `server`.

use std::{
    ffi::OsString,
    fs,
    os::unix::process::CommandExt as _,
    path::PathBuf,
    process::{Command, ExitCode},
};

use daemon::{
    config::{Action, Options as _, Sources},
    process::{self, block_on},
    service::Service as _,
};
pub(crate) use server::command;
use server::{ClientPort, Config, Options, Ready, Retired, Switches};

/// Runs `miraft server` with the arguments after these two words.
pub(crate) fn main(arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let config = match Config::load(arguments, Sources::of_process().variables) {
        Ok(config) => config,
        Err(error) => return process::refuse(error),
    };
    config.warnings().iter().for_each(|warning| eprintln!("{warning}"));
    match config.action {
        Action::Run => serve(config),
        Action::Dump => show(config.dump()),
        Action::Check => show(async {
            config.check().await.map(|()| format!("the configuration of {} is valid\n", Options::PROGRAM))
        }),
    }
}

fn show(text: impl Future<Output = anyhow::Result<String>>) -> ExitCode {
    match block_on(text).map_err(anyhow::Error::from).flatten() {
        Ok(text) => {
            print!("{text}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("{error:#}");
            ExitCode::from(process::STATUS_BAD_CONFIG)
        }
    }
}

fn serve(config: Config) -> ExitCode {
    if let Some(file) = ready_file() {
        // Only an earlier start leaves the file. Other errors are reported when it is written.
        let _ = fs::remove_file(file);
    }
    let mut is_retired = false;
    let status = process::serve(Options::PROGRAM, &config.logging.clone(), async |env, stop| {
        let switches = Switches { start_anew: Some(start_anew), ..Switches::default() };
        let ended = config.run(env, switches, Box::new(announce), stop).await;
        is_retired = ended.as_ref().is_err_and(|error| error.is::<Retired>());
        if is_retired { Ok(()) } else { ended }
    });
    // Service managers do not restart a process after this status.
    if is_retired { ExitCode::from(process::STATUS_BAD_CONFIG) } else { status }
}

/// Returns the file that gets a copy of the "ready" line, which the image's health check reads.
fn ready_file() -> Option<PathBuf> {
    std::env::var_os("MIRAFT_READY_FILE").filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// Prints the "ready" line.
fn announce(ready: Ready) {
    let mut ways: Vec<_> = [(&ready.cluster, " -c", "cluster"), (&ready.plain, "", "plain")]
        .into_iter()
        .filter_map(|(port, flag, kind)| Some(format!("{} ({kind})", redis_cli(port.as_ref()?, flag))))
        .collect();
    // Redis's own port comes first.
    ways.sort_by_key(|way| !way.contains("-p 6379 "));
    ways.extend(ready.unixsocket.filter(|_| ways.is_empty()).map(|path| format!("redis-cli -s {path}")));
    let ways = ways.join(" or ");
    let console = ready.console.map(|address| format!("; console at {address}")).unwrap_or_default();
    let line = format!("ready: {ways}; data in {}; Ctrl-C stops it{console}", ready.data_dir.display());
    if let Some(file) = ready_file()
        && let Err(error) = fs::write(&file, &line)
    {
        tracing::warn!("cannot write {} ({error}): name another file in MIRAFT_READY_FILE", file.display());
    }
    // A container's ports may be published under other numbers, which only its compose file knows.
    println!("{}", std::env::var("MIRAFT_READY_LINE").unwrap_or(line));
    // Tools that start a Redis for tests wait for these words.
    if std::env::args_os().next().is_some_and(|name| name == "redis-server") {
        println!("* Ready to accept connections tcp");
    }
    if ready.warns_of_open_ports {
        eprintln!("{}", daemon::security::open_warning("the meta or storage port of this machine"));
    }
}

fn redis_cli(listener: &ClientPort, flag: &str) -> String {
    let tls = if listener.requires_tls { " --tls" } else { "" };
    let (host, port) = listener.address.rsplit_once(':').unwrap_or_default();
    format!("redis-cli{flag}{tls} -h {} -p {port}", host.trim_matches(['[', ']']))
}

/// Replaces this process by a new start of the same command.
fn start_anew() -> ! {
    let mut arguments = daemon::arguments::given().iter().cloned();
    let name = arguments.next().unwrap_or_default();
    let error =
        std::env::current_exe().map(|program| Command::new(program).arg0(name).args(arguments).exec());
    tracing::error!("cannot start anew ({}): start this server again", error.unwrap_or_else(|error| error));
    process::exit(ExitCode::FAILURE)
}
