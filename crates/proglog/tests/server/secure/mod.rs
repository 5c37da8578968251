//! TLS, users and rules, with the built command.

mod certificates;
mod cluster;
mod identities;
mod issuer;
mod listeners;
mod oidc;
mod principals;
mod requests;
mod schemas;
mod users;

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::command::{Serving, proglog, text};
use super::running::PATIENCE;

pub(crate) const TLS: &str =
    "--server-tls-cert-file node.pem --server-tls-key-file node-key.pem --server-tls-ca-file ca.pem";
pub(crate) const ROOT: &str = "--tls-ca-file ca.pem --tls-cert-file root.pem --tls-key-file root-key.pem";
const ADMIN: &str = "p, root, *, admin\n";

/// A directory with a CA and certificates, in which commands run.
pub(crate) struct Site(tempfile::TempDir);

impl Site {
    pub(crate) fn new() -> Site {
        let site = Site(tempfile::tempdir().unwrap());
        for out in [".", "other"] {
            for what in ["ca", "server --name node", "client --name root", "client --name shop"] {
                site.ok(&format!("cert {what} --out {out}"));
            }
        }
        site.write("input", "a line\n");
        site
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn command(&self, line: &str) -> Command {
        let mut command = proglog(&line.split_whitespace().collect::<Vec<_>>());
        command.current_dir(self.0.path());
        command
    }

    /// Runs a command that reads the file `input`.
    fn run(&self, line: &str) -> Output {
        let mut command = self.command(line);
        if let Ok(input) = File::open(self.path("input")) {
            command.stdin(input);
        }
        command.output().unwrap()
    }

    pub(crate) fn works(&self, line: &str) -> bool {
        self.run(line).status.success()
    }

    #[track_caller]
    pub(crate) fn ok(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(output.status.success(), "{line}: {}", text(&output.stderr));
        text(&output.stdout)
    }

    #[track_caller]
    fn fails(&self, line: &str, expected: &str) {
        let output = self.run(line);
        let said = text(&output.stderr);
        assert!(
            !output.status.success() && said.contains(expected),
            "{line}: expected {expected:?}, found {said:?}"
        );
    }

    /// A server with its data in `name`, and its log in `name.log`.
    fn server(&self, name: &str, flags: &str) -> Command {
        let mut command =
            self.command(&format!("serve --data-dir {name} --node-name {name} --rpc-port 0 {flags}"));
        command.stderr(File::create(self.path(&format!("{name}.log"))).unwrap());
        command
    }

    pub(crate) fn serve(&self, name: &str, flags: &str) -> Serving {
        Serving::spawn(&mut self.server(name, flags))
    }

    fn wait_for_log(&self, name: &str, expected: &str) {
        wait(expected, || self.read(&format!("{name}.log")).contains(expected));
    }

    /// Waits until `_audit` has an event with these fields.
    fn wait_for_event(&self, flags: &str, fields: &Value) {
        wait(&fields.to_string(), || {
            let printed = text(&self.run(&format!("consume _audit {flags}")).stdout);
            let mut events = printed.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
            events.any(|event| fields.as_object().unwrap().iter().all(|(name, value)| event[name] == *value))
        });
    }
}

pub(crate) fn wait(what: &str, mut is_so: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !is_so() {
        assert!(begun.elapsed() < PATIENCE, "waited in vain for {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}
