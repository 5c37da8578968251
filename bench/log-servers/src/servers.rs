//! The servers: how each is started with a sync for each record, and how its clients connect.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use hyper_util::rt::TokioIo;
use proglog_wire::tls::ClientTls;
use tokio::process::{Child, Command};
use tonic::transport::{Channel, Endpoint};

use crate::door::Door;
use crate::gathered::Gathered;
use crate::producers::{self, Client, NAME};
use crate::{admin, reading, secure};

/// A server that can be measured.
#[derive(Clone, Debug)]
pub(crate) enum Kind {
    /// proglog, and whether it has TLS and rules.
    Proglog(PathBuf, bool),
    /// NATS with JetStream, and whether it syncs before it answers.
    #[cfg(feature = "nats")]
    Nats(PathBuf, bool),
    /// etcd.
    Etcd(PathBuf),
}

impl Kind {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Kind::Proglog(_, false) => "proglog",
            Kind::Proglog(_, true) => "secure",
            #[cfg(feature = "nats")]
            Kind::Nats(_, true) => "NATS",
            #[cfg(feature = "nats")]
            Kind::Nats(_, false) => "unsynced",
            Kind::Etcd(_) => "etcd",
        }
    }
}

/// A server that runs, on one node or several.
pub(crate) struct Running {
    kind: Kind,
    ports: Vec<u16>,
    /// Those of the first node, at which others join.
    first: Ports,
    tls: Option<ClientTls>,
    commands: Vec<Command>,
    processes: Vec<Child>,
    /// The node that leads what is written. Clients connect there: none of the servers passes anything on.
    pub(crate) leader: usize,
}

/// The ports of one node.
#[derive(Clone, Copy)]
struct Ports {
    clients: u16,
    nodes: u16,
}

fn free_port() -> Result<u16> {
    Ok(std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.port())
}

/// What starts one node of a server.
fn command(kind: &Kind, dir: &Path, number: usize, all: &[Ports]) -> Result<Command> {
    let Ports { clients, nodes } = all[number];
    let data = dir.join(format!("data-{number}"));
    Ok(match kind {
        Kind::Proglog(program, _) => {
            let mut command = Command::new(program);
            command.args(["proglog", "serve", "--data-dir"]).arg(data);
            command.env("AWS_ACCESS_KEY_ID", "any").env("AWS_SECRET_ACCESS_KEY", "thing");
            command.args(["--node-name", &format!("n{number}"), "--rpc-port", &clients.to_string()]);
            command.args(["--bind-addr", &format!("127.0.0.1:{nodes}")]);
            if number > 0 {
                command.args(["--start-join-addrs", &format!("127.0.0.1:{}", all[0].nodes)]);
            }
            command
        }
        #[cfg(feature = "nats")]
        Kind::Nats(program, sync) => {
            let others = |from: &str| {
                let others = all.iter().enumerate().filter(|(other, _)| *other != number);
                others.map(|(_, ports)| format!("{from}127.0.0.1:{}", ports.nodes)).collect::<Vec<_>>()
            };
            let config = dir.join(format!("nats-{number}.conf"));
            let store = data.display().to_string();
            let sync = if *sync { ", sync_interval: always" } else { "" };
            let mut text = format!(
                "server_name: n{number}\nlisten: 127.0.0.1:{clients}\njetstream {{ store_dir: {store:?}{sync} }}\n"
            );
            if all.len() > 1 {
                let routes = others("nats://").join(", ");
                text +=
                    &format!("cluster {{ name: bench, listen: 127.0.0.1:{nodes}, routes: [{routes}] }}\n");
            }
            std::fs::write(&config, text)?;
            let mut command = Command::new(program);
            command.arg("-c").arg(config);
            command
        }
        Kind::Etcd(program) => {
            let (clients, own) = (format!("http://127.0.0.1:{clients}"), format!("http://127.0.0.1:{nodes}"));
            let cluster = all.iter().enumerate();
            let cluster =
                cluster.map(|(number, ports)| format!("n{number}=http://127.0.0.1:{}", ports.nodes));
            let mut command = Command::new(program);
            command.args(["--name", &format!("n{number}")]).arg("--data-dir").arg(data);
            command.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
            command.args(["--listen-peer-urls", &own, "--initial-advertise-peer-urls", &own]);
            command.args(["--initial-cluster", &cluster.collect::<Vec<_>>().join(",")]);
            // It refuses more than 2 GiB otherwise.
            command.args(["--quota-backend-bytes", "8589934592", "--log-level", "error"]);
            command
        }
    })
}

impl Running {
    /// Starts a server, and returns when it answers and all its nodes take part.
    pub(crate) async fn start(kind: &Kind, dir: &Path, nodes: usize) -> Result<Running> {
        Running::start_with(kind, dir, nodes, &[]).await
    }

    /// The same, with more flags for each node.
    pub(crate) async fn start_with(kind: &Kind, dir: &Path, nodes: usize, more: &[&str]) -> Result<Running> {
        let ports = (0..nodes).map(|_| Ok(Ports { clients: free_port()?, nodes: free_port()? }));
        let ports = ports.collect::<Result<Vec<_>>>()?;
        let (mut commands, mut processes) = (Vec::new(), Vec::new());
        let (flags, tls) = match kind {
            Kind::Proglog(program, true) => Some(secure::prepare(program, dir).await?).unzip(),
            _ => (None, None),
        };
        for number in 0..nodes {
            let mut command = command(kind, dir, number, &ports)?;
            command.args(flags.iter().flatten()).args(more);
            let process = command.stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true).spawn();
            processes.push(process.with_context(|| format!("could not start {}", kind.name()))?);
            commands.push(command);
        }
        let (first, ports) = (ports[0], ports.into_iter().map(|ports| ports.clients).collect());
        let mut server = Running { kind: kind.clone(), ports, first, tls, commands, processes, leader: 0 };
        for _ in 0..10_000 {
            if let Ok(leader) = server.find_leader().await {
                server.leader = leader;
                if server.clients(1).await.is_ok() {
                    return Ok(server);
                }
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        bail!("{} does not answer", kind.name())
    }

    /// The node that leads what is written.
    pub(crate) async fn find_leader(&self) -> Result<usize> {
        let nodes = self.ports.len();
        match &self.kind {
            Kind::Proglog(..) => {
                let port = producers::proglog_leader(self.channel().await?, nodes).await?;
                self.ports.iter().position(|known| *known == port).context("an unknown leader")
            }
            #[cfg(feature = "nats")]
            Kind::Nats(..) => producers::nats_leader(&self.address(), NAME, nodes).await,
            Kind::Etcd(_) => {
                for node in 0..nodes {
                    if producers::leads_etcd(self.channel_to(node).await?).await? {
                        return Ok(node);
                    }
                }
                bail!("no node leads")
            }
        }
    }

    /// A node that does not lead, if there are several.
    pub(crate) fn follower(&self) -> usize {
        (self.leader + 1) % self.ports.len()
    }

    #[cfg(feature = "nats")]
    pub(crate) fn address(&self) -> String {
        self.address_of(self.leader)
    }

    pub(crate) fn address_of(&self, node: usize) -> String {
        format!("127.0.0.1:{}", self.ports[node])
    }

    pub(crate) fn door(&self, node: usize) -> Door {
        Door { address: self.address_of(node), tls: self.tls.clone() }
    }

    async fn channel(&self) -> Result<Channel> {
        self.channel_to(self.leader).await
    }

    async fn channel_to(&self, node: usize) -> Result<Channel> {
        let door = self.door(node);
        let endpoint = Endpoint::from_shared(format!("http://{}", door.address))?;
        let connector = tower::service_fn(move |_: http::Uri| {
            let door = door.clone();
            async move { std::io::Result::Ok(TokioIo::new(Gathered::new(door.connect().await?))) }
        });
        Ok(endpoint.connect_with_connector(connector).await?)
    }

    /// Connects this often.
    pub(crate) async fn clients(&self, connections: usize) -> Result<Vec<Client>> {
        let mut clients = Vec::new();
        for _ in 0..connections {
            clients.push(self.client_of(self.leader).await?);
        }
        Ok(clients)
    }

    /// Connects to one node.
    pub(crate) async fn client_of(&self, node: usize) -> Result<Client> {
        match &self.kind {
            Kind::Proglog(..) => Client::proglog(self.channel_to(node).await?).await,
            Kind::Etcd(_) => Client::etcd(self.channel_to(node).await?).await,
            #[cfg(feature = "nats")]
            Kind::Nats(..) => Client::nats(&self.address_of(node), self.ports.len()).await,
        }
    }

    /// Makes topics or streams, and a client for each that talks to its leader. They share so many connections to each node.
    pub(crate) async fn clients_of_logs(&self, logs: usize, connections: usize) -> Result<Vec<Client>> {
        let door = self.door(self.leader);
        let names = (0..logs).map(|log| (format!("{NAME}-{log}"), log % connections));
        let mut clients = Vec::new();
        match &self.kind {
            Kind::Proglog(..) => {
                let mut shared = Vec::new();
                for _ in 0..connections {
                    shared.push(door.kafka().await?);
                }
                for (name, connection) in names {
                    admin::create_topic(&door, &name, 1).await?;
                    clients.push(Client::Kafka(shared[connection].clone(), name));
                }
                admin::wait_for_all(&door, admin::is_whole).await?;
            }
            #[cfg(feature = "nats")]
            Kind::Nats(..) => {
                let (address, nodes) = (self.address(), self.ports.len());
                let mut shared = Vec::new();
                for number in 0..connections * nodes {
                    shared.push(async_nats::jetstream::new(
                        async_nats::connect(self.address_of(number % nodes)).await?,
                    ));
                }
                for (name, connection) in names {
                    let leader =
                        admin::retry(async || producers::nats_leader(&address, &name, nodes).await).await?;
                    clients.push(Client::Nats(shared[connection * nodes + leader].clone(), name.into()));
                }
            }
            Kind::Etcd(_) => bail!("etcd has only one log"),
        }
        Ok(clients)
    }

    /// Reads back everything that was written, and returns how many bytes that was.
    pub(crate) async fn read_all(&self) -> Result<u64> {
        match &self.kind {
            Kind::Proglog(..) => reading::proglog(self.door(self.leader).kafka().await?).await,
            #[cfg(feature = "nats")]
            Kind::Nats(..) => reading::nats(&self.address()).await,
            Kind::Etcd(_) => reading::etcd(self.channel().await?).await,
        }
    }

    /// Resident memory of all nodes, with the pages of files that they have mapped.
    pub(crate) fn memory(&self) -> Result<u64> {
        let mut kib = 0;
        for process in &self.processes {
            let id = process.id().context("the server has ended")?;
            let status = std::fs::read_to_string(format!("/proc/{id}/status"))?;
            let line = status.lines().find(|line| line.starts_with("VmRSS:")).context("no VmRSS")?;
            kib += line.split_whitespace().nth(1).context("no number")?.parse::<u64>()?;
        }
        Ok(kib << 10)
    }

    /// The processor time that each node has taken so far, in seconds.
    pub(crate) fn processor_seconds(&self) -> Result<Vec<f64>> {
        const USER_TIME: usize = 11;
        const TICKS_PER_SECOND: f64 = 100.0;

        let of = |id: u32| {
            let stat = std::fs::read_to_string(format!("/proc/{id}/stat"))?;
            let fields = stat.rsplit_once(')').context("no name")?.1.split_whitespace();
            let ticks = fields.skip(USER_TIME).take(2).map(str::parse::<f64>);
            Ok(ticks.sum::<Result<f64, _>>()? / TICKS_PER_SECOND)
        };
        self.processes.iter().filter_map(Child::id).map(of).collect()
    }

    /// Ends one node with a signal, such as `KILL`.
    pub(crate) async fn end_node(&mut self, node: usize, signal: &str) -> Result<()> {
        let id = self.processes[node].id().context("the server has ended")?;
        Command::new("kill").args(["-s", signal, &id.to_string()]).status().await?;
        self.processes[node].wait().await?;
        Ok(())
    }

    /// Starts a node that has ended, and does not wait for it.
    pub(crate) fn start_node(&mut self, node: usize) -> Result<()> {
        self.processes[node] = self.commands[node].spawn()?;
        Ok(())
    }

    /// Starts a second node of proglog, which joins the first one, and does not wait for it.
    pub(crate) fn add_node(&mut self, dir: &Path, more: &[&str]) -> Result<()> {
        let ports = Ports { clients: free_port()?, nodes: free_port()? };
        let mut command = command(&self.kind, dir, 1, &[self.first, ports])?;
        self.processes
            .push(command.args(more).stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true).spawn()?);
        self.ports.push(ports.clients);
        self.commands.push(command);
        Ok(())
    }

    /// Ends it in good order.
    pub(crate) async fn stop(&mut self) -> Result<()> {
        let ids: Vec<String> =
            self.processes.iter().filter_map(|process| Some(process.id()?.to_string())).collect();
        Command::new("kill").args(ids).status().await?;
        for process in &mut self.processes {
            process.wait().await?;
        }
        Ok(())
    }
}
