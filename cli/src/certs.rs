//! `miraft certs`: makes a small certificate authority, and certificates for a cluster's processes, operators
//! and clients. It never replaces the authority, and replaces a certificate only when asked to.

use std::path::PathBuf;

use anyhow::ensure;
use daemon::{
    env::Env,
    tls::{
        self, Authority, Peer,
        Role::{self, Admin, Meta, Proxy, Storage},
        Subject,
    },
};

const DAY_S: u64 = 24 * 3600;
/// The remaining life of the authority below which it is pointed out that certificates outlive it.
const WARNING_DAYS: u64 = 365;

/// The certificates that are made if none is named, with their certificate roles.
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
    /// Replace existing certificates and their keys. They keep their hosts, to which --hosts adds, and their
    /// certificate roles unless --roles is given.
    #[arg(long)]
    renew: bool,
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let now_s = Env::real().clock.now_ms() / 1000;
    let ca = args.dir.join(Authority::CERT_FILE);
    // Certificates of a new authority would lock out everyone who trusts the old one.
    ensure!(
        ca.exists() || !args.renew,
        "{} holds no authority, so nothing can be renewed: name the directory of the first run with --dir",
        args.dir.display()
    );
    let authority = Authority::open_or_create(&args.dir, now_s)?;
    println!("{}: the authority; keep ca.key off the servers", ca.display());
    let not_after_s = now_s + args.days * DAY_S;
    let mut wanted = Vec::new();
    for name in args.names()? {
        let file = Authority::files(&args.dir, &name).cert;
        if file.exists() && !args.renew {
            println!("{}: kept; --renew replaces it", file.display());
        } else {
            let subject = Subject { not_after_s, ..args.subject(&name, authority.holder(&name)?, now_s) };
            wanted.push((name, subject));
        }
    }
    for (name, subject) in &wanted {
        let file = authority.issue(name, subject)?.cert;
        println!(
            "{}: valid until {}, for {}",
            file.display(),
            tls::date(not_after_s),
            subject.hosts.join(", ")
        );
    }
    if !wanted.is_empty() && authority.not_after_s < now_s + args.days.min(WARNING_DAYS) * DAY_S {
        let end = tls::date(authority.not_after_s);
        eprintln!("the authority itself ends at {end}: replace it, as docs/operating/security.md describes");
    }
    Ok(())
}

impl Args {
    /// Returns the names of the certificates to make. A renewal includes all that the authority has issued.
    fn names(&self) -> anyhow::Result<Vec<String>> {
        if let Some(name) = &self.name {
            return Ok(vec![name.clone()]);
        }
        let mut names: Vec<String> = USUAL.iter().map(|(name, _)| (*name).to_owned()).collect();
        if self.renew {
            let mut further = Authority::issued(&self.dir)?;
            further.retain(|name| !names.contains(name));
            names.extend(further);
        }
        Ok(names)
    }

    /// Returns the contents of the certificate `name`, which replaces that of `before`.
    fn subject(&self, name: &str, before: Option<Peer>, now_s: u64) -> Subject {
        let usual = USUAL.iter().find(|(usual, _)| *usual == name).map_or(&[][..], |usual| usual.1);
        let (kept_roles, kept_hosts) =
            before.map_or((usual.to_vec(), Vec::new()), |old| (old.roles, old.hosts));
        let roles = if self.roles.is_empty() { kept_roles } else { self.roles.clone() };
        // The certificates of clients and operators must not let their holders pose as a server.
        let takes_hosts = self.name.is_some() || !matches!(roles[..], [] | [Admin]);
        let mut subject = Subject { roles, ..Subject::new(name, now_s) };
        for host in kept_hosts.iter().chain(self.hosts.iter().filter(|_| takes_hosts)) {
            if !subject.hosts.contains(host) {
                subject.hosts.push(host.clone());
            }
        }
        subject
    }
}
