//! proglog as it runs on a network: TLS for clients and between nodes, and rules.

use std::path::Path;

use anyhow::{Result, ensure};
use proglog_wire::tls::{ClientTls, Pem};
use tokio::process::Command;

/// Rules about the client that is measured, beside those that let it in.
const OTHER_RULES: usize = 1000;

/// Makes certificates and a policy in a directory. Returns the flags of a node, and TLS with the certificate of a client.
pub(crate) async fn prepare(program: &Path, dir: &Path) -> Result<(Vec<String>, ClientTls)> {
    for what in ["ca", "server --name node", "client --name bench"] {
        let mut command = Command::new(program);
        let made =
            command.args(["proglog", "cert"]).args(what.split(' ')).arg("--out").arg(dir).output().await?;
        ensure!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    }
    let mut policy =
        "p, bench, *, describe\np, bench, default, admin\np, bench, bench-*, admin\n".to_string();
    policy.extend((0..OTHER_RULES).map(|number| format!("p, bench, other-{number}*, produce, deny\n")));
    std::fs::write(dir.join("policy.csv"), policy)?;
    let flag = |name: &str, file: &str| format!("--{name}-file={}", dir.join(file).display());
    let mut flags = vec![flag("acl-policy", "policy.csv")];
    for port in ["server", "peer"] {
        let files = [("cert", "node.pem"), ("key", "node-key.pem"), ("ca", "ca.pem")];
        flags.extend(files.map(|(name, file)| flag(&format!("{port}-tls-{name}"), file)));
    }
    let pem = |name: &str| anyhow::Ok(Pem { name: name.to_string(), bytes: std::fs::read(dir.join(name))? });
    Ok((flags, ClientTls::new(&pem("ca.pem")?, Some((&pem("bench.pem")?, &pem("bench-key.pem")?)))?))
}
