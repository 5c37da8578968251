//! The certificates and the policy file of a server. They are read again when they change.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use proglog_node::access::Policy;
use proglog_node::node::Node;
use proglog_wire::threads::blocking;
use proglog_wire::tls::{Port, ServerPems, ServerTls};
use prometheus_client::metrics::counter::Counter;
use serde::Deserialize;
use tokio::runtime::Handle;

use super::exit::WrongUsage;
use super::server_arg::{SECURITY, read_pem, read_text};

/// Files count when two such looks have found the same: somebody may be writing them.
const LOOK_EVERY: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, Default, clap::Args, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
pub(super) struct SecurityArgs {
    /// Speak only TLS to clients, with this certificate. All these files are read again when they change
    #[arg(long, env = "PROGLOG_SERVER_TLS_CERT_FILE", value_name = "FILE", help_heading = SECURITY)]
    server_tls_cert_file: Option<PathBuf>,
    /// The key of that certificate
    #[arg(long, env = "PROGLOG_SERVER_TLS_KEY_FILE", value_name = "FILE", help_heading = SECURITY)]
    server_tls_key_file: Option<PathBuf>,
    /// Clients need a certificate of this CA, a token or a password
    #[arg(long, env = "PROGLOG_SERVER_TLS_CA_FILE", value_name = "FILE", help_heading = SECURITY)]
    server_tls_ca_file: Option<PathBuf>,
    /// Speak only TLS to other nodes, with this server's certificate
    #[arg(long, env = "PROGLOG_PEER_TLS_CERT_FILE", value_name = "FILE", help_heading = SECURITY)]
    peer_tls_cert_file: Option<PathBuf>,
    /// The key of that certificate
    #[arg(long, env = "PROGLOG_PEER_TLS_KEY_FILE", value_name = "FILE", help_heading = SECURITY)]
    peer_tls_key_file: Option<PathBuf>,
    /// Whoever has a server's certificate of this CA can join the cluster
    #[arg(long, env = "PROGLOG_PEER_TLS_CA_FILE", value_name = "FILE", help_heading = SECURITY)]
    peer_tls_ca_file: Option<PathBuf>,
    /// ACLs for the whole cluster, in lines like `p, root, *, admin`; see `proglog acl --help`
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
            acl_policy_file: self.acl_policy_file.or(file.acl_policy_file),
        }
    }

    /// The files of a port. `None` if it has no TLS.
    fn pems(&self, port: Port) -> anyhow::Result<Option<ServerPems>> {
        let (files, needed) = match port {
            Port::Clients => (
                (&self.server_tls_cert_file, &self.server_tls_key_file, &self.server_tls_ca_file),
                "TLS for clients needs --server-tls-cert-file and --server-tls-key-file",
            ),
            Port::Nodes => (
                (&self.peer_tls_cert_file, &self.peer_tls_key_file, &self.peer_tls_ca_file),
                "TLS between nodes needs --peer-tls-cert-file, --peer-tls-key-file and --peer-tls-ca-file",
            ),
        };
        match files {
            (None, None, None) => Ok(None),
            (Some(certificate), Some(key), ca) if ca.is_some() || port == Port::Clients => {
                let ca = ca.as_deref().map(read_pem).transpose()?;
                Ok(Some(ServerPems { certificate: read_pem(certificate)?, key: read_pem(key)?, ca }))
            }
            _ => Err(WrongUsage(needed.to_string()).into()),
        }
    }

    /// Reads all files. A server does not start with one that is broken.
    pub(super) fn read(&self) -> anyhow::Result<Secured> {
        let tls = |port| anyhow::Ok(self.pems(port)?.map(|pems| ServerTls::new(port, &pems)).transpose()?);
        let policy = self.acl_policy_file.as_deref().map(read_policy).transpose()?;
        Ok(Secured { clients: tls(Port::Clients)?, nodes: tls(Port::Nodes)?, policy, args: self.clone() })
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
}

impl Secured {
    /// Puts the policy in force, and follows all files from now on.
    pub(super) fn follow(&self, runtime: &Handle, node: &Arc<Node>) {
        let failures = node.metrics().reload_failures.clone();
        for tls in self.clients.iter().chain(&self.nodes) {
            node.metrics().tls[tls.port() as usize].get_or_init(|| Arc::clone(tls));
            let (args, port, tls) = (self.args.clone(), tls.port(), Arc::clone(tls));
            let read = move || args.pems(port)?.context("the port has no TLS");
            let apply = move |pems| std::future::ready(tls.replace(&pems).map_err(Into::into));
            runtime.spawn(follow(failures.clone(), "certificates", None, read, apply));
        }
        if let Some((path, first)) = self.args.acl_policy_file.clone().zip(self.policy.clone()) {
            node.expect_policy();
            let ruled = Arc::clone(node);
            let apply = move |policy| {
                let node = Arc::clone(&ruled);
                async move { Ok(node.set_policy(policy).await?) }
            };
            runtime.spawn(follow(failures, "policy", Some(first), move || read_policy(&path), apply));
        }
    }
}

/// Applies what files say, again and again: a certificate may become valid, a cluster get a leader, and a write that seemed to fail
/// come through later. So `apply` must do nothing with what is in force. Each fault is logged once.
async fn follow<T: Clone + PartialEq + Send + 'static, F: Future<Output = anyhow::Result<()>>>(
    failures: Counter,
    what: &'static str,
    first: Option<T>,
    read: impl Fn() -> anyhow::Result<T> + Clone + Send + 'static,
    apply: impl Fn(T) -> F,
) {
    let (mut seen, mut in_force, mut logged) = (first.clone().map(Ok), None, None);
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
            if fault.is_some() && fault != logged {
                failures.inc();
                tracing::error!(what, fault, "changed files cannot be used; the old ones stay in force");
            }
            logged = fault;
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
        tokio::spawn(follow(Counter::default(), "policy", None, || Ok("the file"), apply));
        for _ in 0..2 {
            let applied = tokio::time::timeout(10 * LOOK_EVERY, seen.wait_for(|text| *text == "the file"));
            applied.await.unwrap().unwrap();
            in_force.send_replace("an earlier file");
        }
    }
}
