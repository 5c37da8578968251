//! `proglog cert`: a CA and certificates for development.

use std::fs;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::Context;
use lsfs_terminal::output;
use proglog_wire::tls::alternative_names;
use rcgen::ExtendedKeyUsagePurpose::{self, ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::exit::WrongUsage;
use super::server_arg::{read_pem, read_text};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// A certificate is valid for clocks that are late by this much.
const CLOCK_ERROR: Duration = Duration::from_secs(60 * 60);
const CA_DAYS: u16 = 3650;

/// Create a CA and TLS certificates for development
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  proglog cert ca --out certs
  proglog cert server --out certs --name localhost")]
pub struct CertArgs {
    #[command(subcommand)]
    command: CertCommand,
}

#[derive(Debug, clap::Subcommand)]
enum CertCommand {
    /// Create a CA that is valid for ten years: ca.pem, and ca-key.pem, which no server or client needs
    #[command(after_long_help = "\
Examples:
  proglog cert ca --out certs")]
    Ca {
        /// The output directory
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
    },
    /// Create NAME.pem and NAME-key.pem for a node, valid for clients and for other nodes
    #[command(after_long_help = "\
Examples:
  proglog cert server --out certs --name localhost
  proglog cert server --out certs --name node-1 --san 10.0.0.1")]
    Server(Wanted),
    /// Create NAME.pem and NAME-key.pem for a client, whose principal in ACLs is NAME
    #[command(after_long_help = "\
Examples:
  proglog cert client --out certs --name root")]
    Client(Wanted),
}

#[derive(Debug, clap::Args)]
struct Wanted {
    /// The directory that has the CA and gets the new files
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// The certificate's common name
    #[arg(long, value_name = "NAME")]
    name: String,
    /// Subject alternative names: host names and IP addresses [default for a server: localhost,127.0.0.1,::1]
    #[arg(long, value_name = "HOST", value_delimiter = ',', num_args = 1..)]
    san: Vec<String>,
    /// The validity period in days
    #[arg(long, value_name = "DAYS", default_value_t = 365, value_parser = clap::value_parser!(u16).range(1..))]
    days: u16,
    /// Renew: replace the files of this name. Without --san, the old certificate's alternative names are kept
    #[arg(long)]
    replace: bool,
}

impl Wanted {
    /// Those that are asked for, else those of the certificate that is renewed.
    fn hosts(&self) -> Option<Vec<String>> {
        let old = || {
            let [path, _] = paths(&self.out, &self.name);
            Some(alternative_names(&CertificateDer::from_pem_slice(&read_pem(&path).ok()?.bytes).ok()?))
        };
        Some(self.san.clone()).filter(|san| !san.is_empty()).or_else(old)
    }
}

pub(super) fn run(args: &CertArgs) -> anyhow::Result<()> {
    match &args.command {
        CertCommand::Ca { out } => {
            // Two of them may be in one CA file while one replaces the other.
            let name = format!("proglog CA {:08x}", u32::from_le_bytes(proglog_wire::scram::random()));
            let (mut params, key) = (params(&name, Vec::new(), CA_DAYS)?, new_key()?);
            params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
            params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
            check_new(out, "ca", "choose another directory")?;
            fs::create_dir_all(out).with_context(|| format!("could not create {}", out.display()))?;
            write(out, "ca", &params.self_signed(&key)?, &key)
        }
        CertCommand::Server(wanted) => {
            let here = ["localhost", "127.0.0.1", "::1"].map(String::from);
            let mut hosts = wanted.hosts().unwrap_or(here.to_vec());
            if !hosts.contains(&wanted.name) {
                hosts.insert(0, wanted.name.clone());
            }
            issue(wanted, hosts, ServerAuth)
        }
        CertCommand::Client(wanted) => issue(wanted, wanted.hosts().unwrap_or_default(), ClientAuth),
    }
}

fn params(name: &str, hosts: Vec<String>, days: u16) -> anyhow::Result<CertificateParams> {
    let is_host = |host: &str| rustls::pki_types::ServerName::try_from(host.trim_start_matches("*.")).is_ok();
    if let Some(wrong) = hosts.iter().find(|host| !is_host(host)) {
        return Err(WrongUsage(format!("{wrong:?} is neither a host name nor an IP address")).into());
    }
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = (SystemTime::now() - CLOCK_ERROR).into();
    params.not_after = (SystemTime::now() + DAY * days.into()).into();
    Ok(params)
}

fn issue(wanted: &Wanted, hosts: Vec<String>, purpose: ExtendedKeyUsagePurpose) -> anyhow::Result<()> {
    let Wanted { out, name, days, replace, .. } = wanted;
    if ["", "ca"].contains(&name.as_str()) || name.ends_with("-key") || name.contains('/') {
        return Err(
            WrongUsage(format!("--name {name:?} cannot be the name of its files: choose another")).into()
        );
    }
    if !replace {
        check_new(out, name, "add --replace to renew it")?;
    }
    let [ca, ca_key] = paths(out, "ca");
    let issuer =
        || anyhow::Ok(Issuer::from_ca_cert_pem(&read_text(&ca)?, KeyPair::from_pem(&read_text(&ca_key)?)?)?);
    let issuer = issuer()
        .with_context(|| format!("{0} has no CA; `lsfs cert ca --out {0}` creates one", out.display()))?;
    let (mut params, key) = (params(name, hosts, *days)?, new_key()?);
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![purpose];
    // Python refuses certificates without it.
    params.use_authority_key_identifier_extension = true;
    write(out, name, &params.signed_by(&key, &issuer)?, &key)
}

/// The files of a certificate and its key.
fn paths(dir: &Path, name: &str) -> [PathBuf; 2] {
    [format!("{name}.pem"), format!("{name}-key.pem")].map(|file| dir.join(file))
}

fn check_new(dir: &Path, name: &str, advice: &str) -> Result<(), WrongUsage> {
    match paths(dir, name).iter().find(|path| path.exists()) {
        Some(path) => Err(WrongUsage(format!("{} exists already: {advice}", path.display()))),
        None => Ok(()),
    }
}

fn write(dir: &Path, name: &str, certificate: &Certificate, key: &KeyPair) -> anyhow::Result<()> {
    let [public, private] = paths(dir, name);
    for (path, text, mode) in [(&private, key.serialize_pem(), 0o600), (&public, certificate.pem(), 0o644)] {
        let file = fs::File::options().write(true).create(true).truncate(true).mode(mode).open(path);
        let written =
            file.and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()));
        written.with_context(|| format!("could not write {}", path.display()))?;
    }
    output::print(format!("{}\n{}\n", public.display(), private.display()).as_bytes())
}

/// With P-384, a handshake would take ten times as long.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}
