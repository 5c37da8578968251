//! The commands that a node suggests at its start work as they are printed.

use std::fs;

use crate::support::{Lsfs, Running, Scratch};
use crate::up::stop;

fn here(scratch: &Scratch, line: &str) -> Lsfs {
    Lsfs::new(&line.split(' ').map(AsRef::as_ref).collect::<Vec<_>>()).in_dir(&scratch.path(""))
}

/// Starts a node, and returns it with the arguments of each suggested command.
fn start(scratch: &Scratch, flags: &str) -> (Running, Vec<String>) {
    let mut running = here(scratch, format!("up --rpc-port 0 {flags}").trim()).spawn();
    let lines = std::iter::from_fn(|| running.next_line()).map(|line| String::from_utf8(line).unwrap());
    let lines = lines.take_while(|line| !line.starts_with("Ctrl-C"));
    let commands = lines.skip_while(|line| !line.starts_with("In another terminal"));
    let commands =
        commands.filter_map(|line| Some(line.rsplit_once("lsfs ")?.1.trim().to_string())).collect();
    (running, commands)
}

fn try_out(scratch: &Scratch, flags: &str) {
    let (running, commands) = start(scratch, flags);
    let mut printed = String::new();
    for command in commands {
        let filled = command.split(' ').filter(|word| *word != "--follow").map(|word| match word {
            "CA" => "ca.pem",
            "CERT" => "root.pem",
            "KEY" => "root-key.pem",
            "FILE" => "root.token",
            word => word,
        });
        let command = here(scratch, &filled.collect::<Vec<_>>().join(" "));
        printed = command.input_file(&scratch.path("record")).expect(0).text().to_string();
    }
    assert!(printed.contains("hello"), "{flags}: {printed}");
    stop(running);
}

#[test]
fn the_suggested_commands_have_the_login_that_a_node_needs() {
    let scratch = Scratch::new();
    fs::write(scratch.path("record"), "hello\n").unwrap();
    fs::write(scratch.path("policy.csv"), "p, root, *, admin").unwrap();
    for line in ["cert ca --out .", "cert server --out . --name n", "cert client --out . --name root"] {
        here(&scratch, line).run().expect(0);
    }
    let tls = "--server-tls-cert-file n.pem --server-tls-key-file n-key.pem";
    try_out(&scratch, &format!("{tls} --auto-create-topics false"));
    try_out(&scratch, &format!("{tls} --server-tls-ca-file ca.pem"));

    let (running, commands) = start(&scratch, "");
    let server = commands[0].split(' ').nth(2).unwrap();
    let token = here(&scratch, &format!("user add root --server {server}")).run().expect(0);
    fs::write(scratch.path("root.token"), token.text()).unwrap();
    stop(running);
    // The node first has its ACLs from the file, and then from its metadata log.
    try_out(&scratch, "--acl-policy-file policy.csv");
    try_out(&scratch, tls);
}
