//! The certificates and the policy file of a server. They are read again when they change.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context;
use lsfs_terminal::text::read_secret;
use lsfs_terminal::variables::find_empty;
use proglog_node::access::Policy;
use proglog_node::node::Node;
use proglog_wire::threads::{blocking, lock};
use proglog_wire::tls::{
    Pem, Port, ServerPems, ServerTls, TlsFault, open_key_store, open_trust_store, server_tls,
};
use prometheus_client::metrics::counter::Counter;
use serde::Deserialize;
use tokio::runtime::Handle;

use super::connection::SECURITY;
use super::exit::WrongUsage;
use super::server_arg::{read_certificate, read_pem, read_text};

/// Files count when two such looks have found the same: somebody may be writing them.
const LOOK_EVERY: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, Default, clap::Args, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub(super) struct SecurityArgs {
    /// Require TLS from clients, and present this certificate. All TLS files are reloaded when they change
    #[arg(long, env = "PROGLOG_SERVER_TLS_CERT_FILE", value_name = "FILE", help_heading = SECURITY)]
    server_tls_cert_file: Option<PathBuf>,
    /// The server's private key, unless the certificate file has it, as PKCS#12 does
    #[arg(long, env = "PROGLOG_SERVER_TLS_KEY_FILE", value_name = "FILE", help_heading = SECURITY)]
    server_tls_key_file: Option<PathBuf>,
    /// Require authentication: a client certificate of this CA, a token or a password
    #[arg(long, env = "PROGLOG_SERVER_TLS_CA_FILE", value_name = "FILE", help_heading = SECURITY)]
    server_tls_ca_file: Option<PathBuf>,
    /// A file with the passwords of encrypted TLS files, one per line
    #[arg(long, env = "PROGLOG_SERVER_TLS_PASSWORD_FILE", value_name = "FILE", help_heading = SECURITY)]
    server_tls_password_file: Option<PathBuf>,
    /// Require TLS between nodes, and present this server certificate
    #[arg(long, env = "PROGLOG_PEER_TLS_CERT_FILE", value_name = "FILE", help_heading = SECURITY)]
    peer_tls_cert_file: Option<PathBuf>,
    /// The server's private key, unless the certificate file has it, as PKCS#12 does
    #[arg(long, env = "PROGLOG_PEER_TLS_KEY_FILE", value_name = "FILE", help_heading = SECURITY)]
    peer_tls_key_file: Option<PathBuf>,
    /// The CA of the nodes; any server certificate of this CA can join the cluster
    #[arg(long, env = "PROGLOG_PEER_TLS_CA_FILE", value_name = "FILE", help_heading = SECURITY)]
    peer_tls_ca_file: Option<PathBuf>,
    /// A file with the passwords of encrypted TLS files, one per line
    #[arg(long, env = "PROGLOG_PEER_TLS_PASSWORD_FILE", value_name = "FILE", help_heading = SECURITY)]
    peer_tls_password_file: Option<PathBuf>,
    /// Also admit certificates of the peer CA without extended key usage, if they have one of these subjects, as in `CN=a;CN=b`
    #[arg(long, env = "PROGLOG_PEER_TLS_EXTRA_SUBJECTS", value_name = "SUBJECTS", help_heading = SECURITY)]
    peer_tls_extra_subjects: Option<String>,
    /// ACLs for the whole cluster, in lines like `p, root, *, admin`; see `lsfs acl --help`
    #[arg(long, env = "PROGLOG_ACL_POLICY_FILE", value_name = "FILE", help_heading = SECURITY)]
    acl_policy_file: Option<PathBuf>,
}

impl SecurityArgs {
    /// These settings, and those of a file where there are none.
    pub(super) fn or(self, file: SecurityArgs) -> SecurityArgs {
        SecurityArgs {
            server_tls_cert_file: self.server_tls_cert_file.or(file.server_tls_cert_file),
            server_tls_key_file: self.server_tls_key_file.or(file.server_tls_key_file),
            server_tls_ca_file: self.server_tls_ca_file.or(file.server_tls_ca_file),
            peer_tls_cert_file: self.peer_tls_cert_file.or(file.peer_tls_cert_file),
            peer_tls_key_file: self.peer_tls_key_file.or(file.peer_tls_key_file),
            peer_tls_ca_file: self.peer_tls_ca_file.or(file.peer_tls_ca_file),
            server_tls_password_file: self.server_tls_password_file.or(file.server_tls_password_file),
            peer_tls_password_file: self.peer_tls_password_file.or(file.peer_tls_password_file),
            peer_tls_extra_subjects: self.peer_tls_extra_subjects.or(file.peer_tls_extra_subjects),
            acl_policy_file: self.acl_policy_file.or(file.acl_policy_file),
        }
    }

    /// The files of the client port. `None` if it has no TLS.
    pub(super) fn server_files(&self) -> Option<TlsFiles> {
        Some(TlsFiles {
            cert: self.server_tls_cert_file.clone()?,
            key: self.server_tls_key_file.clone(),
            ca: self.server_tls_ca_file.clone(),
            password_file: self.server_tls_password_file.clone(),
        })
    }

    fn peer_files(&self) -> Option<TlsFiles> {
        Some(TlsFiles {
            cert: self.peer_tls_cert_file.clone()?,
            key: self.peer_tls_key_file.clone(),
            ca: Some(self.peer_tls_ca_file.clone()?),
            password_file: self.peer_tls_password_file.clone(),
        })
    }

    /// An empty variable is unset, but it may be a value that a template has failed to fill in.
    fn check_empty_variables(&self) -> Result<(), WrongUsage> {
        if self.server_files().is_some_and(|files| files.ca.is_none())
            && let Some(name) = find_empty("PROGLOG_SERVER_TLS_CA_FILE")
        {
            return Err(WrongUsage(format!(
                "{name} is empty, so TLS would not authenticate clients: name the CA file, or remove the variable"
            )));
        }
        for (file, name, effect) in [
            (&self.server_tls_cert_file, "PROGLOG_SERVER_TLS_CERT_FILE", "the client port has no TLS"),
            (&self.peer_tls_cert_file, "PROGLOG_PEER_TLS_CERT_FILE", "there is no TLS between nodes"),
            (&self.acl_policy_file, "PROGLOG_ACL_POLICY_FILE", "no policy file is read"),
        ] {
            if let (None, Some(name)) = (file, find_empty(name)) {
                tracing::warn!("{name} is empty, so {effect}");
            }
        }
        Ok(())
    }

    /// Reads all files. A server does not start with one that is broken.
    pub(super) fn read(&self) -> anyhow::Result<Secured> {
        self.check_empty_variables()?;
        let policy = self.acl_policy_file.as_deref().map(read_policy).transpose()?;
        let mut secured =
            Secured { clients: None, nodes: None, policy, args: self.clone(), ports: Vec::new() };
        let is_any_set = |files: &[&Option<PathBuf>]| files.iter().any(|file| file.is_some());

        let usage = "TLS for clients needs --server-tls-cert-file and --server-tls-key-file";
        let flags = [&self.server_tls_key_file, &self.server_tls_ca_file, &self.server_tls_password_file];
        if let Some(files) = self.server_files() {
            secured.clients = Some(secured.add(Port::Clients, files, usage)?);
        } else if is_any_set(&flags) {
            return Err(WrongUsage(usage.to_string()).into());
        }

        let usage =
            "TLS between nodes needs --peer-tls-cert-file, --peer-tls-key-file and --peer-tls-ca-file";
        let flags = [
            &self.peer_tls_cert_file,
            &self.peer_tls_key_file,
            &self.peer_tls_ca_file,
            &self.peer_tls_password_file,
        ];
        if let Some(files) = self.peer_files() {
            secured.nodes = Some(secured.add(Port::Nodes, files, usage)?);
        } else if is_any_set(&flags) || self.peer_tls_extra_subjects.is_some() {
            return Err(WrongUsage(usage.to_string()).into());
        }
        Ok(secured)
    }
}

/// The TLS files of a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TlsFiles {
    pub(super) cert: PathBuf,
    /// `None` if the key is in `cert`.
    pub(super) key: Option<PathBuf>,
    pub(super) ca: Option<PathBuf>,
    pub(super) password_file: Option<PathBuf>,
}

/// What is in those files.
#[derive(PartialEq)]
struct Contents {
    cert: Pem,
    key: Option<Pem>,
    ca: Option<Pem>,
    passwords: String,
}

impl Contents {
    fn decrypt(&self) -> Result<ServerPems, TlsFault> {
        let (certificate, key) = open_key_store(&self.cert, self.key.as_ref(), &self.passwords)?;
        let ca = self.ca.as_ref().map(|ca| open_trust_store(ca, &self.passwords)).transpose()?;
        Ok(ServerPems { certificate, key, ca })
    }
}

/// Reads the files of a port. It decrypts them only when they have changed, since that is slow by design.
struct TlsReader {
    files: TlsFiles,
    /// What to say if there is no key.
    usage: &'static str,
    last: Mutex<Option<(Contents, Result<ServerPems, TlsFault>)>>,
}

impl TlsReader {
    fn read(&self) -> anyhow::Result<ServerPems> {
        let TlsFiles { cert, key, ca, password_file } = &self.files;
        let (cert, key) = read_certificate(cert, key.as_deref(), self.usage)?;
        let ca = ca.as_deref().map(read_pem).transpose()?;
        let passwords = password_file.as_deref().map(read_secret).transpose()?.unwrap_or_default();
        let contents = Contents { cert, key, ca, passwords };
        let last = lock(&self.last).take();
        let pems = match last {
            Some((known, pems)) if known == contents => pems,
            _ => contents.decrypt(),
        };
        *lock(&self.last) = Some((contents, pems.clone()));
        Ok(pems?)
    }
}

fn read_policy(path: &Path) -> anyhow::Result<Policy> {
    Policy::parse(&read_text(path)?).with_context(|| path.display().to_string())
}

/// What the files said when the server started.
pub(super) struct Secured {
    pub(super) clients: Option<Arc<ServerTls>>,
    pub(super) nodes: Option<Arc<ServerTls>>,
    pub(super) policy: Option<Policy>,
    args: SecurityArgs,
    ports: Vec<(Arc<ServerTls>, Arc<TlsReader>)>,
}

impl Secured {
    /// TLS for a named listener. Its files are followed like the others.
    pub(super) fn add_listener(&mut self, name: &str, files: TlsFiles) -> anyhow::Result<Arc<ServerTls>> {
        self.add(Port::Clients, files, "TLS needs cert= and key=").with_context(|| format!("listener {name}"))
    }

    fn add(&mut self, port: Port, files: TlsFiles, usage: &'static str) -> anyhow::Result<Arc<ServerTls>> {
        if let Some((tls, _)) =
            self.ports.iter().find(|(tls, reader)| tls.port() == port && reader.files == files)
        {
            return Ok(Arc::clone(tls));
        }
        let subjects = self.args.peer_tls_extra_subjects.iter().flat_map(|all| all.split(';'));
        let subjects: Vec<String> = subjects.map(|subject| subject.trim().to_string()).collect();
        let reader = TlsReader { files, usage, last: Mutex::default() };
        let tls = server_tls(port, &reader.read()?, &subjects)?;
        self.ports.push((Arc::clone(&tls), Arc::new(reader)));
        Ok(tls)
    }

    /// Puts the policy in force, and follows all files from now on.
    pub(super) fn follow(&self, runtime: &Handle, node: &Arc<Node>) {
        let failures = node.metrics().reload_failures.clone();
        node.metrics().all_tls.get_or_init(|| self.ports.iter().map(|(tls, _)| Arc::clone(tls)).collect());
        for (index, (tls, reader)) in self.ports.iter().enumerate() {
            node.metrics().tls[tls.port() as usize].get_or_init(|| Arc::clone(tls));
            let (reader, tls) = (Arc::clone(reader), Arc::clone(tls));
            let read = move || reader.read();
            let apply = move |pems| std::future::ready(tls.replace(&pems).map_err(Into::into));
            let fault = watch_fault(node, &format!("certificates {index}"));
            runtime.spawn(follow(failures.clone(), fault, "certificates", None, read, apply));
        }
        if let Some((path, first)) = self.args.acl_policy_file.clone().zip(self.policy.clone()) {
            node.expect_policy();
            let ruled = Arc::clone(node);
            let apply = move |policy| {
                let node = Arc::clone(&ruled);
                async move { Ok(node.set_policy(policy).await?) }
            };
            let fault = watch_fault(node, "policy");
            runtime.spawn(follow(failures, fault, "policy", Some(first), move || read_policy(&path), apply));
        }
    }
}

/// Why changed files cannot be used, while that lasts.
type Fault = Arc<Mutex<Option<String>>>;

/// A fault that the status shows.
fn watch_fault(node: &Node, name: &str) -> Fault {
    let fault = Fault::default();
    let watched = Arc::clone(&fault);
    node.admin().watch_setting(name, move || {
        let fault = lock(&watched).clone()?;
        Some(format!("Changed files cannot be used ({fault:.400}), so the old ones stay in force"))
    });
    fault
}

/// Applies what files say, again and again: a certificate may become valid, a cluster get a leader, and a write that seemed to fail
/// come through later. So `apply` must do nothing with what is in force. Each fault is logged once.
async fn follow<T: Clone + PartialEq + Send + 'static, F: Future<Output = anyhow::Result<()>>>(
    failures: Counter,
    reported: Fault,
    what: &'static str,
    first: Option<T>,
    read: impl Fn() -> anyhow::Result<T> + Clone + Send + 'static,
    apply: impl Fn(T) -> F,
) {
    let (mut seen, mut in_force) = (first.clone().map(Ok), None);
    loop {
        let now = blocking(read.clone()).await.map_err(|error| format!("{error:#}"));
        // Nobody is served until something is in force, and the file may have broken since the start.
        let now = now.or_else(|fault| first.clone().filter(|_| in_force.is_none()).ok_or(fault));
        if seen.replace(now.clone()).as_ref() == Some(&now) {
            let fault = match now {
                Ok(new) => match apply(new.clone()).await {
                    Ok(()) => {
                        if in_force.replace(new) != in_force {
                            tracing::info!(what, "files are in force");
                        }
                        None
                    }
                    Err(error) => Some(format!("{error:#}")),
                },
                Err(fault) => Some(fault),
            };
            if fault.is_some() && fault != *lock(&reported) {
                failures.inc();
                tracing::error!(what, fault, "changed files cannot be used; the old ones stay in force");
            }
            *lock(&reported) = fault;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn what_comes_through_late_gives_way_to_the_file() {
        let (in_force, mut seen) = tokio::sync::watch::channel("nothing");
        let applying = in_force.clone();
        let apply = move |text| {
            applying.send_replace(text);
            std::future::ready(Ok(()))
        };
        tokio::spawn(follow(Counter::default(), Fault::default(), "policy", None, || Ok("the file"), apply));
        for _ in 0..2 {
            let applied = tokio::time::timeout(10 * LOOK_EVERY, seen.wait_for(|text| *text == "the file"));
            applied.await.unwrap().unwrap();
            in_force.send_replace("an earlier file");
        }
    }
}
