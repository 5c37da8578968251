//! `lsfs config`, and the one file that all commands share.

use std::fs;

use serde_json::{Value, json};

use crate::lsfs;
use crate::support::{Lsfs, Scratch};
use crate::up::{stop, wait_until_up};

fn settings(command: Lsfs) -> Vec<Value> {
    command.run().expect(0).text().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

const FILE: &str = "rack = 'a'\nscrub-days = 1\nmemory = '64MiB'\nrpc-port = 1\n[keys]\nfruit = 'fruit'\n\
    [s3]\nregion = 'here'\nsecret_access_key = 'hush'\n\
    [observers.alarm]\nkind = 'alerts'\ntopic = 't'\nrules = []\nwebhook = 'http://a/hush'\n";

#[test]
fn budgets_are_shown_as_the_limits_that_they_set() {
    let (_scratch, file) = Scratch::with_path("lsfs.toml");
    fs::write(&file, "[s3]\nbudgets = { requests_per_sec = 4321 }\n").unwrap();
    lsfs!("config", "--config", &file).run().expect(0).prints(&["get_budget_per_sec = 4321"]);
}

#[test]
fn an_engine_that_is_not_used_is_reported() {
    let (_scratch, store) = Scratch::with_path("objects");
    fs::create_dir(&store).unwrap();
    let listed = lsfs!("seekfs", "ls", "--store", &store, "--s3-engine", "crt").run().expect(0);
    listed.says(&["s3.engine = \"crt\" cannot be used"]);
}

#[test]
fn each_value_has_its_source_and_no_secret_is_shown() {
    let scratch = Scratch::new();
    fs::write(scratch.path("lsfs.toml"), FILE).unwrap();
    let given = |command: Lsfs| {
        let command =
            command.with("LSFS_CONFIG", scratch.path("lsfs.toml")).with("SEEKFS_API_TOKENS", "{a = 'hush'}");
        command.with("PROGLOG_RACK", "b").with("PROGLOG_SCRUB_DAYS", "2").with("PROGLOG_INSECURE", "yes")
    };
    let all = settings(given(lsfs!("config", "--json", "--rack", "3", "--http-hosts", "x,y")));
    for (key, value, source) in [
        ("rack", json!("3"), "flag"),
        ("http-hosts", json!(["x", "y"]), "flag"),
        ("scrub-days", json!(2), "environment"),
        ("insecure", json!(true), "environment"),
        ("memory", json!("64MiB"), "file"),
        ("s3.region", json!("here"), "file"),
        ("keys", json!({"fruit": "fruit"}), "file"),
        ("tier-new-topics", json!(true), "default"),
        ("cache.l2_ssd_gib", json!(64), "default"),
    ] {
        let setting = all.iter().find(|setting| setting["key"] == key).unwrap();
        assert_eq!((&setting["value"], &setting["source"]), (&value, &source.into()), "{key}");
    }
    let printed = given(lsfs!("config")).run().expect(0);
    assert!(!printed.text().contains("hush") && !format!("{all:?}").contains("hush"), "{}", printed.text());

    fs::write(scratch.path("saved.toml"), printed.text().split("[observers").next().unwrap()).unwrap();
    lsfs!("config", "--config", &scratch.path("saved.toml")).run().expect(2).says(&["line "]);
    fs::write(scratch.path("saved.toml"), "[s3]\nsecret_access_key = hush").unwrap();
    assert!(
        !lsfs!("up", "--config", &scratch.path("saved.toml"))
            .run()
            .expect(2)
            .says(&["line 2"])
            .stderr
            .contains("hush")
    );

    // A node and the commands for files pass over each other's parts.
    let (running, address) =
        wait_until_up(given(lsfs!("up", "--rpc-port", "0")).in_dir(&scratch.path("")).spawn());
    given(lsfs!("publish", &scratch.path("lsfs.toml"), "--ns", "a", "--server", &address)).run().expect(0);
    stop(running);
}

#[test]
fn what_it_prints_is_a_file_also_with_all_defaults_set() {
    let scratch = Scratch::new();
    let (file, flags) = (scratch.path("lsfs.toml"), ["--rpc-port=0", "--rack=a \"b\"", "--keys=a=b"]);
    let printed = lsfs!("config", flags[0], flags[1], flags[2]).run().expect(0);
    let values =
        |command| settings(command).into_iter().map(|setting| setting["value"].clone()).collect::<Vec<_>>();
    let expected = values(lsfs!("config", "--json", flags[0], flags[1], flags[2]));
    let set = |line: &str| {
        format!("{}\n", &line[if line.contains("# default") && !line.contains("=  #") { 2 } else { 0 }..])
    };
    for text in [printed.text().to_string(), printed.text().lines().map(set).collect()] {
        fs::write(&file, text).unwrap();
        assert_eq!(values(lsfs!("config", "--json", "--config", &file)), expected);
    }
    for (text, hint) in [("rpc-prt = 1", "the nearest is rpc-port"), ("[s3]\nbuckt = 'a'", "`bucket`")] {
        fs::write(&file, text).unwrap();
        lsfs!("config", "--config", &file).run().expect(2).says(&[hint]);
    }
}

#[test]
fn clients_find_the_node_of_the_file() {
    let (_scratch, file) = Scratch::with_path("lsfs.toml");
    fs::write(&file, "bind-addr = '127.0.0.9:8401'\nrpc-port = 1").unwrap();
    lsfs!("status").with("LSFS_CONFIG", &file).run().expect(3).says(&["127.0.0.9:1"]);
    lsfs!("publish", &file, "--ns", "a", "--config", &file).run().expect(2).says(&["127.0.0.9:1"]);
    lsfs!("publish", &file, "--ns", "a", "--server", "127.0.0.9,127.0.0.8")
        .run()
        .expect(2)
        .says(&["127.0.0.9:8400"]);
}

#[test]
fn variables_have_two_prefixes_and_empty_ones_do_not_count() {
    let command = lsfs!("config", "--json").with("PROGLOG_RACK", "a").with("LSFS_RACK", "b");
    let command = command.with("PROGLOG_SCRUB_DAYS", "").with("LSFS_SCRUB_DAYS", "2").with("LSFS_KEYS", "");
    let all =
        settings(command.with("LSFS_RPC_PORT", "tcp://127.0.0.1:1").with("SEEKFS_CACHE_L2_SSD_GIB", ""));
    for (key, value, variable) in [
        ("rack", json!("a"), "PROGLOG_RACK"),
        ("scrub-days", json!(2), "LSFS_SCRUB_DAYS"),
        ("rpc-port", json!(8400), "PROGLOG_RPC_PORT"),
        ("cache.l2_ssd_gib", json!(64), "SEEKFS_CACHE_L2_SSD_GIB"),
    ] {
        let setting = all.iter().find(|setting| setting["key"] == key).unwrap();
        assert_eq!((&setting["value"], setting["variable"].as_str()), (&value, Some(variable)), "{key}");
    }
    lsfs!("config").with("SEEKFS_API_TOKENS", "").run().expect(2);
}
