//! A server in a container or as a service: variables from templates, volumes that others have made, and SIGHUP.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};

use super::command::{Serving, proglog, text};

#[test]
fn every_variable_may_be_empty_and_lsfs_is_a_prefix_too() {
    let dir = tempfile::tempdir().unwrap();
    let (definition, mut command) = (proglog::cli::command(), proglog(&["serve"]));
    let flags = definition.find_subcommand("serve").unwrap().get_arguments();
    command.envs(flags.filter_map(|flag| flag.get_env()).map(|name| (name, "")));
    command.env("LSFS_DATA_DIR", dir.path().join("data")).env("LSFS_RPC_PORT", "0");
    command.envs([
        ("LSFS_PORT", "tcp://127.0.0.1:1"),
        ("LSFS_SERVICE_HOST", "127.0.0.1"),
        ("LSFS_SERVICE_PORT", "1"),
    ]);
    let serving = Serving::spawn(command.current_dir(dir.path()));
    assert!(dir.path().join("data/meta").exists());
    let mut client = proglog(&["topic", "list"]);
    let listed = client.env("LSFS_SERVER", &serving.server).env("PROGLOG_TLS_CA_FILE", "").output().unwrap();
    assert!(listed.status.success(), "{}", text(&listed.stderr));
}

#[test]
fn an_impossible_advertised_address_is_refused_before_anything_is_written() {
    let dir = tempfile::tempdir().unwrap();
    for address in ["0.0.0.0", "[::]:1", "[]:1", "PLAINTEXT://127.0.0.1:1"] {
        let mut command = proglog(&["serve", "--rpc-port", "0", "--advertise-addr", address]);
        let output = command.current_dir(dir.path()).output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{address}");
        assert!(text(&output.stderr).contains(address));
    }
    assert_eq!(dir.path().read_dir().unwrap().count(), 0);
}

#[test]
fn a_new_volume_is_accepted_and_becomes_private() {
    // The second one stays open, as a volume of another owner does.
    for (mode, private) in [(0o755, &["."][..]), (0o1777, &["node", "meta", "topics", "objects"][..])] {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join(".snapshot/hourly.0")).unwrap();
        fs::write(dir.path().join(".gitkeep"), "").unwrap();
        fs::set_permissions(dir.path(), Permissions::from_mode(mode)).unwrap();
        let serving = Serving::start(dir.path(), 0);
        serving.call("produce t", "secret\n");
        for name in private {
            assert_eq!(dir.path().join(name).metadata().unwrap().mode() & 0o077, 0, "{name}");
        }
    }
}

#[test]
fn a_service_goes_on_after_sighup() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = proglog(&["serve", "--rpc-port", "0", "--data-dir"]);
    let serving = Serving::spawn(command.arg(dir.path()).stderr(Stdio::null()));
    for _ in 0..2 {
        kill_process(Pid::from_child(&serving.process), Signal::HUP).unwrap();
        serving.call("produce t", "still here\n");
    }
    assert_eq!(serving.stop(), Some(0));
}

#[test]
fn an_empty_variable_does_not_turn_off_a_part_of_tls() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("file"), "").unwrap();
    for group in ["PROGLOG_SERVER", "LSFS_SERVER", "PROGLOG_PEER"] {
        let names = ["CERT", "KEY", "CA"].map(|part| format!("{group}_TLS_{part}_FILE"));
        for empty in &names {
            let mut command = proglog(&["serve", "--rpc-port", "0"]);
            command.envs(names.iter().map(|name| (name, "file"))).env(empty, "");
            let output = command.current_dir(dir.path()).output().unwrap();
            let said = text(&output.stderr);
            assert_eq!(output.status.code(), Some(2), "{empty}: {said}");
            assert!(said.contains("needs --") || said.contains("would not authenticate"), "{empty}: {said}");
        }
    }
}

#[test]
fn variables_restore_open_directories_and_unchecked_addresses() {
    let dir = tempfile::tempdir().unwrap();
    fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).unwrap();
    let mut command = proglog(&["serve", "--rpc-port", "0", "--advertise-addr", "0.0.0.0", "--data-dir"]);
    command.env("LSFS_KEEP_PERMISSIONS", "true").env("LSFS_SKIP_ADDRESS_CHECKS", "true");
    assert_eq!(Serving::spawn(command.arg(dir.path())).stop(), Some(0));
    assert_eq!(dir.path().metadata().unwrap().mode() & 0o777, 0o755);
}
