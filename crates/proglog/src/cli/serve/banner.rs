//! The start message.

use std::fmt;
use std::net::SocketAddr;
use std::path::Path;

use proglog_node::access::{Action, Caller, Resource};
use proglog_node::node::Node;
use proglog_wire::tls::ServerTls;

use super::{RPC_PORT, from_here};
use crate::cli::{Program, profile};

/// The topic of the suggested commands.
pub(super) const TOPIC: &str = "greetings";

/// What the suggested commands must show to be allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Login {
    Unneeded,
    Certificate,
    Token,
    /// The node has not heard the ACLs of its cluster yet, or is another process.
    Unknown,
}

impl Login {
    /// What a client on this machine needs at a node's main port.
    pub(super) async fn at(node: &Node, address: SocketAddr, tls: Option<&ServerTls>) -> Login {
        if tls.is_some_and(ServerTls::has_ca) {
            return Login::Certificate;
        }
        let anonymous = Caller { has_tls: tls.is_some(), ..Caller::anonymous(from_here(address)) };
        // It waits for its policy file, but not for the other nodes, which may start after it.
        let has_caught_up = node.meta().read(|state| node.membership().has_caught_up(state));
        if !has_caught_up || !node.authorizer().knows_rules(&anonymous).await {
            return Login::Unknown;
        }
        let may = |action| node.authorizer().permits(&anonymous, action, Resource::topic(TOPIC));
        let exists = node.meta().read(|state| state.topic(TOPIC).is_some());
        match may(Action::Produce) && may(Action::Consume) && (exists || may(Action::Create)) {
            true => Login::Unneeded,
            false => Login::Token,
        }
    }
}

/// What a server says when it is up.
pub(super) struct Up<'a> {
    pub(super) program: Program,
    pub(super) data_dir: &'a Path,
    pub(super) state: String,
    pub(super) address: SocketAddr,
    /// A line for each named listener.
    pub(super) listeners: &'a [String],
    /// Where other nodes reach it, if somebody has asked for that.
    pub(super) nodes: Option<&'a str>,
    pub(super) has_tls: bool,
    pub(super) login: Login,
    /// The topic of the suggested commands does not exist, and producers do not create it.
    pub(super) lacks_topic: bool,
    /// Whether this process is the server.
    pub(super) is_here: bool,
}

impl fmt::Display for Up<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Up { program: Program { name, has_files, .. }, data_dir, state, address, .. } = self;
        let command = self.program.as_typed();
        let version = env!("CARGO_PKG_VERSION");
        // A relative path is shown as one, so that it can be copied.
        let dot = if data_dir.components().count() == 1 && data_dir.is_relative() { "./" } else { "" };
        writeln!(f, "{name} {version} is up, its data in {dot}{}{state}\n", data_dir.display())?;
        let address = from_here(*address);
        let (scheme, trust) = if self.has_tls { ("https", " --tls-ca-file CA") } else { ("http", "") };
        writeln!(f, "  console   {scheme}://{address}")?;
        writeln!(
            f,
            "  records   {address}, for any Kafka or gRPC client{}",
            if self.has_tls { ", with TLS" } else { "" }
        )?;
        if *has_files {
            writeln!(f, "  files     {scheme}://{address}/blob, or S3 at the same address")?;
        }
        if !self.has_tls && !self.address.ip().is_loopback() {
            let port = address.port();
            writeln!(f, "            open to all machines that reach port {port} here, without TLS")?;
        }
        for line in self.listeners {
            writeln!(f, "  listener  {line}")?;
        }
        if let Some(nodes) = self.nodes {
            writeln!(f, "  nodes     {nodes}, for other nodes of a cluster")?;
        }
        writeln!(f)?;
        let server = if address == ([127, 0, 0, 1], RPC_PORT).into() && !profile::is_any_selected() {
            String::new()
        } else {
            format!(" --server {address}")
        };
        let rights = ", as a user that may create, produce to and consume the topic";
        let (who, login) = match self.login {
            Login::Unneeded => ("", ""),
            Login::Certificate => (rights, " --tls-cert-file CERT --tls-key-file KEY"),
            Login::Token => (rights, " --token-file FILE"),
            Login::Unknown => (", with your credentials if the node needs a login", ""),
        };
        writeln!(f, "In another terminal{who}:")?;
        if self.lacks_topic {
            writeln!(f, "  {}{server}{trust}{login} {TOPIC}", self.program.command("proglog topic create"))?;
        }
        writeln!(f, "  echo '{{\"hello\": \"world\"}}' | {command} produce{server}{trust}{login} {TOPIC}")?;
        writeln!(f, "  {command} consume{server}{trust}{login} {TOPIC} --follow\n")?;
        match self.is_here {
            true => writeln!(f, "Ctrl-C stops it. What was acknowledged stays."),
            false => Ok(()),
        }
    }
}
