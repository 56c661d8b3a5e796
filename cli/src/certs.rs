//! `miraft certs`: makes a small certificate authority, and certificates for a cluster's processes, operators
//! and clients. It never replaces the authority, and replaces a certificate only when asked to.

use std::path::PathBuf;

use daemon::{
    env::Env,
    tls::{
        self, Authority,
        Role::{self, Admin, Meta, Proxy, Storage},
        Subject,
    },
};

const DAY_S: u64 = 24 * 3600;

/// The certificates that are made if none is named, with their roles.
const USUAL: [(&str, &[Role]); 6] = [
    ("meta", &[Meta]),
    ("storage", &[Storage]),
    ("proxy", &[Proxy]),
    ("server", &[Proxy, Storage, Meta]),
    ("admin", &[Admin]),
    ("client", &[]),
];

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Name of one certificate to make, which is also its common name [default: meta, storage, proxy, server,
    /// admin and client].
    name: Option<String>,
    /// Roles of the named certificate: any of proxy, storage, meta and admin [default: those of the usual
    /// certificate of that name, else none, as for a Redis client].
    #[arg(long, value_delimiter = ',', requires = "name")]
    roles: Vec<Role>,
    /// Names and addresses under which clients reach the proxies, in addition to localhost.
    #[arg(long, value_delimiter = ',')]
    hosts: Vec<String>,
    /// Directory of the authority and its certificates; both are created if they are missing.
    #[arg(long, default_value = "miraft-certs")]
    dir: PathBuf,
    /// Number of days for which the certificates are valid.
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u64).range(1..=3650))]
    days: u64,
    /// Replace existing certificates and their keys. Give --hosts and --roles again.
    #[arg(long)]
    renew: bool,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let now_s = Env::real().clock.now_ms() / 1000;
    let authority = Authority::open_or_create(&args.dir, now_s)?;
    println!("{}: the authority; keep ca.key off the servers", args.dir.join(Authority::CERT_FILE).display());
    for (name, roles) in args.wanted() {
        let file = Authority::files(&args.dir, name).cert;
        if file.exists() && !args.renew {
            println!("{}: kept; --renew replaces it", file.display());
            continue;
        }
        let not_after_s = now_s + args.days * DAY_S;
        let mut subject = Subject { roles: roles.to_vec(), not_after_s, ..Subject::new(name, now_s) };
        // The usual certificates of clients and operators must not let their holders pose as a server.
        if args.name.is_some() || !matches!(roles, [] | [Admin]) {
            subject.hosts.extend(args.hosts.iter().cloned());
        }
        authority.issue(name, &subject)?;
        println!("{}: valid until {}", file.display(), tls::date(not_after_s));
    }
    Ok(())
}

impl Args {
    /// Returns the name and the roles of each certificate to make.
    fn wanted(&self) -> Vec<(&str, &[Role])> {
        let Some(name) = &self.name else { return USUAL.to_vec() };
        let usual = USUAL.iter().find(|(usual, _)| usual == name).filter(|_| self.roles.is_empty());
        vec![(name.as_str(), usual.map_or(self.roles.as_slice(), |usual| usual.1))]
    }
}
