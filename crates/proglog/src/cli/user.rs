//! `proglog user`: who can log in without a certificate.

use std::io::{self, IsTerminal};

use anyhow::Context;
use hyper::Method;
use lsfs_terminal::exit::with_own_commands;
use proglog_node::api::{Acls, AddedSecret, NewSecret, RuleInfo, S3Key, Users};
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use serde::de::DeserializeOwned;

use super::columns::table;
use super::http::{call, check_private, in_path};
use super::out::Out;
use super::{ServerArg, runtime};

/// Add, remove and list users with tokens or passwords
///
/// ACLs say what a user may do. Until the first ACL is added, everything is allowed: see `lsfs acl --help`.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Examples:
  proglog user add shop > shop.token
  proglog user list")]
pub struct UserArgs {
    #[command(subcommand)]
    command: UserCommand,
}

#[derive(Debug, clap::Subcommand)]
enum UserCommand {
    /// Print a new token for a user, or set a password; creates the user if needed
    ///
    /// A token is for `Authorization: Bearer` in gRPC and HTTP, and a password for Kafka's PLAIN. It is shown only now.
    /// SCRAM-SHA-256 and SCRAM-SHA-512 need a password.
    #[command(
        visible_alias = "create",
        after_long_help = "\
Examples:
  proglog user add report --valid-for 30d > report.token
  proglog user add shop --password-stdin < shop.password"
    )]
    Add {
        /// The user name
        name: String,
        /// Read a password from standard input, instead of creating a token
        #[arg(long)]
        password_stdin: bool,
        /// The lifetime of the token or password, such as 12h or 30d [default: unlimited]
        #[arg(long, value_name = "TIME", value_parser = milliseconds)]
        valid_for: Option<u64>,
        /// Revoke the user's earlier tokens and password
        #[arg(long)]
        replace: bool,
        #[command(flatten)]
        out: Out,
    },
    /// Revoke a user's tokens and password, also for open connections; ACLs for its name stay
    #[command(
        visible_aliases = ["rm", "delete"],
        after_long_help = "\
Examples:
  proglog user remove shop
  proglog user remove shop --keep-newest"
    )]
    Remove {
        /// The user name
        name: String,
        /// Keep the user and its newest token or password, and revoke only the older ones
        #[arg(long)]
        keep_newest: bool,
        #[command(flatten)]
        server: ServerArg,
    },
    /// Print a user's S3 access keys for the files of `lsfs up`
    ///
    /// The keys are the same each time, and expire with the user's oldest valid token or password.
    #[command(after_long_help = "\
Examples:
  proglog user s3-key report > report.env")]
    S3Key {
        /// The user name
        name: String,
        #[command(flatten)]
        out: Out,
    },
    /// List all users, each with its oldest credential first
    #[command(
        visible_alias = "ls",
        after_long_help = "\
Examples:
  proglog user list"
    )]
    List {
        #[command(flatten)]
        out: Out,
    },
}

fn milliseconds(text: &str) -> Result<u64, &'static str> {
    let time = proglog_server::observers::milliseconds(text).filter(|time| *time >= 1.0);
    time.map(|time| time as u64).ok_or("expected a time such as 90s, 12h or 30d")
}

pub(super) fn run(args: &UserArgs) -> anyhow::Result<()> {
    runtime()?.block_on(async {
        match &args.command {
            UserCommand::Add { name, password_stdin, valid_for, replace, out } => {
                if *password_stdin {
                    check_private(&out.server)?;
                }
                if *replace {
                    out.server.confirm_change()?;
                }
                let password = password_stdin.then(read_password).transpose()?;
                let new =
                    NewSecret { name: name.clone(), password, valid_for_ms: *valid_for, replace: *replace };
                let in_words = |added: AddedSecret| added.token.map(|token| token + "\n").unwrap_or_default();
                // Before the change, which may revoke the caller's own secret.
                let users = look::<Users>(&out.server, "/v1/users").await;
                let is_new = users.is_some_and(|known| known.users.iter().all(|user| user.name != *name));
                let rules = if is_new { rules_of(&out.server, name).await } else { Vec::new() };
                let answer = call(&out.server, Method::POST, "/v1/users", Some(&new)).await?;
                out.print(&answer, || answer.read().map(in_words))?;
                let fields: serde_json::Value = answer.read()?;
                if let Some(warning) = fields["warning"].as_str().filter(|_| rules.is_empty()) {
                    eprintln!("{warning}");
                }
                say_rules(&format!("the new user {name} gets the ACLs that its name has already"), &rules);
                Ok(())
            }
            UserCommand::Remove { name, keep_newest, server } => {
                let path = format!("/v1/users/{}{}", in_path(name), if *keep_newest { "/older" } else { "" });
                let rules = if *keep_newest { Vec::new() } else { rules_of(server, name).await };
                call(server, Method::DELETE, &path, None::<&()>).await?;
                say_rules(
                    &format!("these ACLs stay, for the next user or a certificate named {name}"),
                    &rules,
                );
                Ok(())
            }
            UserCommand::S3Key { name, out } => {
                let path = format!("/v1/users/{}/s3-key", in_path(name));
                let in_words = |S3Key { access_key_id, secret_access_key, .. }| {
                    format!("AWS_ACCESS_KEY_ID={access_key_id}\nAWS_SECRET_ACCESS_KEY={secret_access_key}\n")
                };
                out.call(Method::POST, &path, None::<&()>, in_words).await
            }
            UserCommand::List { out } => out.get("/v1/users", |users| list(&users)).await,
        }
    })
}

/// Asks for what only a notice needs. A failure must not prevent the change: a node that lags may refuse a new admin's question.
async fn look<T: DeserializeOwned>(server: &ServerArg, path: &str) -> Option<T> {
    call(server, Method::GET, path, None::<&()>).await.ok()?.read().ok()
}

/// The rules that name a principal.
async fn rules_of(server: &ServerArg, name: &str) -> Vec<RuleInfo> {
    let acls = look::<Acls>(server, "/v1/acls").await;
    acls.into_iter().flat_map(|acls| acls.rules).filter(|rule| rule.principal == name).collect()
}

/// Lists rules on standard error, if there are any.
fn say_rules(heading: &str, rules: &[RuleInfo]) {
    if rules.is_empty() {
        return;
    }
    eprintln!("{heading}:");
    for RuleInfo { resource, action, deny, is_of_file, .. } in rules {
        let effect = if *deny { "deny" } else { "allow" };
        let source = if *is_of_file { " (in the policy file)" } else { "" };
        eprintln!("  {effect} {action} on {resource}{source}");
    }
    let hint = "if that is not meant, remove them with `lsfs acl remove`, or from the policy file";
    eprintln!("{}", with_own_commands(hint.to_string()));
}

/// Reads a line. A terminal does not show it.
fn read_password() -> anyhow::Result<String> {
    let input = io::stdin();
    let usual = input.is_terminal().then(|| tcgetattr(&input)).transpose()?;
    if let Some(mut quiet) = usual.clone() {
        quiet.local_modes = (quiet.local_modes - LocalModes::ECHO) | LocalModes::ECHONL;
        tcsetattr(&input, OptionalActions::Now, &quiet)?;
        eprint!("password: ");
    }
    let line = lsfs_terminal::text::read_secret_line(io::stdin());
    usual.map(|usual| tcsetattr(&input, OptionalActions::Now, &usual)).transpose()?;
    line.context("could not read the password")
}

fn list(Users { users }: &Users) -> String {
    let rows = users.iter().flat_map(|user| {
        user.secrets.iter().map(|secret| {
            let expires = match secret.expires_ms.and_then(|end| jiff::Timestamp::from_millisecond(end).ok())
            {
                Some(end) if end < jiff::Timestamp::now() => "has expired".to_string(),
                Some(end) => format!("{end:.0}"),
                None => "never".to_string(),
            };
            vec![user.name.clone(), secret.kind.clone(), expires]
        })
    });
    table(&["user", "secret", "expires"], rows)
}
