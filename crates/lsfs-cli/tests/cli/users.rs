//! What `lsfs user` says of the ACLs for a name.

use std::ffi::OsStr;

use crate::lsfs;
use crate::support::{Lsfs, Scratch};
use crate::up::{stop, wait_until_up};

#[test]
fn rules_that_outlive_a_user_are_named_when_it_goes_and_when_the_next_one_comes() {
    let (_scratch, data) = Scratch::with_path("data");
    let (running, address) = wait_until_up(
        lsfs!("up", "--rpc-port", "0", "--bind-addr", "127.0.0.1:0", "--data-dir", &data).spawn(),
    );
    let root = lsfs!("user", "add", "root", "--server", &address).run().expect(0);
    let run = |line: &str| {
        let line = format!("{line} --server {address}");
        let words: Vec<&OsStr> = line.split(' ').map(OsStr::new).collect();
        Lsfs::new(&words).with("PROGLOG_TOKEN", root.text().trim()).run().expect(0)
    };
    run("acl add root * admin");
    run("user add shop").quietly();
    run("acl add shop orders produce");
    run("acl add shop secrets consume --deny");
    run("user add shop").quietly();
    run("user remove shop --keep-newest").quietly();

    let rules = ["allow produce on topic:orders", "deny consume on topic:secrets", "acl remove"];
    run("user remove shop").says(&["the next user"]).says(&rules);
    let added = run("user add shop").says(&["the new user"]).says(&rules);
    assert_eq!(added.text().lines().count(), 1);
    stop(running);
}
