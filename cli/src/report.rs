//! `miraft report`: writes what a bug report needs into one archive, from whichever processes answer.

use std::{
    fs::{File, OpenOptions},
    io,
    os::unix::fs::OpenOptionsExt as _,
    path::PathBuf,
};

use admin::{activity::Observation, diagnostics, names};
use anyhow::{Context as _, ensure};
use flate2::{Compression, write::GzEncoder};
use serde_json::json;

use crate::{
    Outcome,
    cluster::{self, doctor},
};

/// The directory in the archive.
const ROOT: &str = "miraft-report";

#[derive(Debug, clap::Args)]
#[group(skip)]
pub(crate) struct Args {
    /// File to create [default: miraft-report-TIME.tar.gz].
    file: Option<PathBuf>,
    #[command(flatten)]
    doctor: doctor::Args,
}

pub(crate) async fn run(args: &Args) -> anyhow::Result<Outcome> {
    let target = &args.doctor.target;
    let now = chrono::Utc::now();
    let path = args
        .file
        .clone()
        .unwrap_or_else(|| now.format("miraft-report-%Y%m%d-%H%M%S.tar.gz").to_string().into());
    ensure!(!path.exists(), "{} exists: name a new file", path.display());
    let admin = cluster::admin(target)?;
    let (findings, observation) = tokio::join!(args.doctor.examine(&admin), admin.observe(true));
    let findings = findings?;
    let state = observation.as_ref().ok().map(|it| &it.overview.snapshot.state);
    let diagnostics::Collected { processes, mut missing } = admin.diagnostics(state).await;
    let mut files = vec![("doctor.json".to_owned(), format!("{:#}\n", json!(findings)))];
    match &observation {
        Ok(observation) => {
            files.extend(of_cluster(observation).map(|(name, json)| (name.to_owned(), format!("{json:#}\n"))))
        }
        Err(error) => missing.push(format!("the state of the cluster: {error}")),
    }
    for (address, texts) in &processes {
        files.extend(
            texts.iter().map(|(name, text)| (format!("{}/{}", plain(address), plain(name)), text.clone())),
        );
    }
    files.push(("missing.txt".to_owned(), missing.iter().map(|line| format!("{line}\n")).collect()));
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
    let written = file.and_then(|file| write(file, &files, now.timestamp().cast_unsigned()));
    written.with_context(|| format!("cannot write {}", path.display()))?;
    let report = json!({ "file": path, "processes": Vec::from_iter(processes.keys()), "missing": missing });
    cluster::print(target, &report, || {
        let lacking: String = missing.iter().map(|line| format!("missing: {line}\n")).collect();
        let count = names::count(processes.len(), "node");
        format!(
            "wrote {} with the logs of {count}; it has addresses and names, but no values or secrets\n{lacking}",
            path.display()
        )
    })?;
    Ok(Outcome::Fine)
}

fn of_cluster(observation: &Observation) -> [(&'static str, serde_json::Value); 4] {
    let slow = observation.slow(&|_, _| true).into_iter().map(|command| {
        json!({
            "time_ms": command.time_ms,
            "command": command.words.first(),
            "duration_us": command.duration_us,
            "proxy": command.proxy,
            "waits": command.waits,
        })
    });
    [
        ("state.json", diagnostics::without_users(&observation.overview.snapshot.state)),
        ("cluster.json", json!(observation.cluster())),
        ("history.json", json!({ "histories": observation.histories(), "events": observation.events() })),
        ("slow.json", slow.collect()),
    ]
}

/// Turns an address or a name that a process has sent into one part of a path.
fn plain(name: &str) -> String {
    name.trim_start_matches('.').replace(|it: char| !it.is_ascii_alphanumeric() && !".-".contains(it), "_")
}

fn write(file: File, files: &[(String, String)], time_s: u64) -> io::Result<()> {
    let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
    for (name, text) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o644);
        header.set_mtime(time_s);
        archive.append_data(&mut header, format!("{ROOT}/{name}"), text.as_bytes())?;
    }
    archive.into_inner()?.finish()?.sync_all()
}
