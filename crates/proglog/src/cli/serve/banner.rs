//! The start message.

use std::fmt;
use std::net::SocketAddr;
use std::path::Path;

use super::{RPC_PORT, from_here};
use crate::cli::{Program, profile};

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
        writeln!(f, "In another terminal:")?;
        writeln!(f, "  echo '{{\"hello\": \"world\"}}' | {command} produce{server}{trust} greetings")?;
        writeln!(f, "  {command} consume{server}{trust} greetings --follow\n")?;
        match self.is_here {
            true => writeln!(f, "Ctrl-C stops it. What was acknowledged stays."),
            false => Ok(()),
        }
    }
}
