//! The ways on which an alert leaves the server.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::runtime::{Builder, Runtime};

use super::cursor::ObserverError;
use super::progress::Progress;

/// A running command is looked at more and more seldom, within these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(50);

pub(super) enum Delivery {
    Log,
    Webhook { url: reqwest::Url, client: reqwest::Client, runtime: Runtime },
    Command { words: Vec<String>, patience: Duration },
}

/// The address of a webhook. Errors never show it: it is often a secret.
pub(super) fn parse_url(text: &str) -> Result<reqwest::Url, &'static str> {
    let url = reqwest::Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    url.ok_or("webhook must be a URL that begins with http:// or https://")
}

impl Delivery {
    pub(super) fn webhook(url: &str, patience: Duration) -> Result<Delivery, ObserverError> {
        seekfs::store::install_cryptography();
        let url = parse_url(url)?;
        // After a redirection, the alert would be left out of a request that succeeds.
        let mut client =
            reqwest::Client::builder().timeout(patience).redirect(reqwest::redirect::Policy::none());
        if url.scheme() == "http" {
            client = client.tls_certs_only([]);
        }
        // Nobody looks after a connection between two alerts.
        let client = client.pool_max_idle_per_host(0).build()?;
        Ok(Delivery::Webhook { url, client, runtime: Builder::new_current_thread().enable_all().build()? })
    }

    /// Returns when the receiver has the alert, which is JSON.
    pub(super) fn send(&self, id: &str, alert: &str, progress: &Progress) -> Result<(), ObserverError> {
        match self {
            Delivery::Log => {
                tracing::warn!(id, alert, "an alert");
                Ok(())
            }
            Delivery::Webhook { url, client, runtime } => {
                let request = client
                    .post(url.clone())
                    .header("Content-Type", "application/json")
                    .header("Idempotency-Key", id);
                match runtime.block_on(async { request.body(alert.to_string()).send().await }) {
                    Ok(answer) if answer.status().is_success() => Ok(()),
                    Ok(answer) => {
                        Err(format!("the webhook refuses alert {id} with {}", answer.status()).into())
                    }
                    Err(error) => Err(format!(
                        "the webhook does not take alert {id}: {}",
                        root_cause(&error.without_url())
                    )
                    .into()),
                }
            }
            Delivery::Command { words, patience } => run(words, alert, *patience, progress)
                .map_err(|error| format!("{} does not take alert {id}: {error}", words[0]).into()),
        }
    }
}

fn root_cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

/// A shell in the process group of a command, which kills the group when its input ends. The system closes that pipe however the
/// node ends, SIGKILL included.
struct Watchdog(Child);

impl Watchdog {
    /// `None` on a system without a shell, where the command must run all the same.
    fn of(command: &Child) -> Option<Watchdog> {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", "read line; kill -s KILL 0"]).process_group(command.id().cast_signed());
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().ok().map(Watchdog)
    }
}

impl Drop for Watchdog {
    /// It ends before its pipe is closed, and so spares what a finished command has left running on purpose.
    fn drop(&mut self) {
        let _has_ended = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn run(words: &[String], alert: &str, patience: Duration, progress: &Progress) -> Result<(), ObserverError> {
    if progress.is_out_of_time() {
        return Err("its observer was stopped".into());
    }
    let mut command = Command::new(&words[0]);
    let mut child =
        command.args(&words[1..]).stdin(Stdio::piped()).stdout(Stdio::null()).process_group(0).spawn()?;
    let _watchdog = Watchdog::of(&child);
    // An alert fits into a pipe. The command need not read it.
    let _unread = child.stdin.take().map(|mut input| input.write_all(format!("{alert}\n").as_bytes()));
    let begun = Instant::now();
    let reason = loop {
        match child.try_wait()? {
            Some(status) if status.success() => return Ok(()),
            Some(status) => return Err(format!("it has ended with {status}").into()),
            None if begun.elapsed() >= patience => break format!("it was killed after {patience:?}"),
            None if progress.is_out_of_time() => {
                break "it was killed, since its observer was stopped".to_string();
            }
            None => std::thread::sleep((begun.elapsed() / 16).clamp(PAUSE_MIN, PAUSE_MAX)),
        }
    };
    kill_process_group(Pid::from_child(&child), Signal::KILL)?;
    child.wait()?;
    Err(reason.into())
}
