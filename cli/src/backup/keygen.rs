//! `miraft backup keygen`: makes a key pair for encrypted backups. The file has the form that `age-keygen` writes.

use std::{
    fs::{self, File},
    io::{ErrorKind, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::PathBuf,
};

use anyhow::bail;

use crate::Outcome;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// New file for the secret key.
    file: PathBuf,
}

pub(super) fn run(args: &Args) -> anyhow::Result<Outcome> {
    let path = args.file.display();
    let mut file = match File::options().write(true).create_new(true).mode(0o600).open(&args.file) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            bail!("{path} already exists, and backups may need the key in it; name a new file")
        }
        Err(error) => {
            bail!("cannot create {path} ({error}); name a file in a directory that you may write to")
        }
    };
    let (secret, public) = archive::generate_key();
    if let Err(error) = writeln!(file, "# public key: {public}\n{secret}").and_then(|()| file.sync_all()) {
        let _ = fs::remove_file(&args.file);
        bail!("cannot write {path} ({error}); name a file on another disk");
    }
    println!("{public}");
    eprintln!(
        "Add this public key to `archive_recipients` on all storage nodes. Keep {path} away from the cluster and \
         do not lose it: no backup can be restored without it."
    );
    Ok(Outcome::Fine)
}
