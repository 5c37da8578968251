//! Finds a server that already uses the data directory.

use std::io;
use std::net::SocketAddr;
use std::path::Path;

use lsfs::Env;
use lsfs_terminal::output;
use proglog_node::node::is_in_use;

use super::banner::{Login, Up};
use super::{DYING_TIME, address_in, from_here};
use crate::cli::Program;
use crate::cli::exit::InUse;
use crate::cli::security::Secured;

/// A server that has the directory already.
pub(super) struct Running {
    address: SocketAddr,
    has_tls: bool,
}

/// The server that uses a directory, if there is one.
pub(super) fn running_server(data_dir: &Path) -> Option<Running> {
    let address = address_in(data_dir)?;
    if !is_in_use(&Env::default(), data_dir) {
        return None;
    }
    let mut stream = std::net::TcpStream::connect_timeout(&from_here(address), DYING_TIME).ok()?;
    stream.set_read_timeout(Some(DYING_TIME)).ok()?;
    io::Write::write_all(&mut stream, b"GET /healthz HTTP/1.0\r\n\r\n").ok()?;
    // With TLS or rules, the answer is a refusal, and the connection may end rudely after it. 503 is that of a server that starts.
    let mut answer = Vec::new();
    let _ended = io::Read::read_to_end(&mut io::Read::take(stream, 1024), &mut answer);
    let answer = String::from_utf8_lossy(&answer);
    // Nodes below level 10 do not send the header.
    let has_tls =
        answer.lines().any(|line| line == "Proglog-Error: tls-required") || answer.contains("only TLS");
    (answer.split(' ').nth(1)? != "503").then_some(Running { address, has_tls })
}

impl Running {
    /// Says where the server is. A wish for another port, or for TLS, is not met then.
    pub(super) fn say(
        self,
        program: Program,
        data_dir: &Path,
        rpc_port: Option<u16>,
        wanted: &Secured,
    ) -> anyhow::Result<()> {
        let Running { address, has_tls } = self;
        if rpc_port.is_some_and(|port| port != 0 && port != address.port())
            || wanted.clients.is_some() && !has_tls
        {
            let dir = data_dir.display();
            let reason = format!(
                "a server on {address} uses {dir} already; stop it first, or choose another directory"
            );
            return Err(InUse(reason).into());
        }
        if wanted.policy.is_some() {
            tracing::warn!(
                "the server keeps the ACLs that it was started with; stop it first to give it others"
            );
        }
        let state = " (it was already)".to_string();
        let up = Up {
            program,
            data_dir,
            state,
            address,
            listeners: &[],
            nodes: None,
            has_tls,
            login: Login::Unknown,
            lacks_topic: false,
            is_here: false,
        };
        output::print(up.to_string().as_bytes())
    }
}
