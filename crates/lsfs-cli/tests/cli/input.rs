//! Files, positions and units as people have them. The forms of each format are tested in `lsfs-terminal`.

use std::ffi::OsStr;
use std::fs;

use crate::support::{Lsfs, Running, Scratch, wait_until};
use crate::up::up;

struct Site {
    _node: Running,
    address: String,
    scratch: Scratch,
}

impl Site {
    fn new() -> Site {
        let scratch = Scratch::new();
        let (_node, address) = up(&scratch.path(""));
        Site { _node, address, scratch }
    }

    fn lsfs(&self, line: &str) -> Lsfs {
        let command = Lsfs::new(&Vec::from_iter(line.split(' ').map(OsStr::new)));
        command.in_dir(&self.scratch.path("")).with("PROGLOG_SERVER", format!("PLAINTEXT://{}", self.address))
    }

    #[track_caller]
    fn text(&self, line: &str) -> String {
        self.lsfs(line).run().expect(0).text().to_string()
    }

    fn save(&self, name: &str, bytes: impl AsRef<[u8]>) {
        fs::write(self.scratch.path(name), bytes).unwrap();
    }
}

fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{}", text.replace('\n', "\r\n")).encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn a_topic_goes_out_and_in_without_loss() {
    let site = Site::new();
    let export = r#"{"topic":"t","partition":1,"offset":0,"timestamp":7,"key_base64":"/w==","value":"a\nb","headers":[["h","/w=="],["h","/w=="],["",null]],"base64_headers":[1]}
{"topic":"t","partition":1,"offset":1,"timestamp":5,"key":"","value":null}
{"topic":"t","partition":1,"offset":2,"timestamp":9,"value_base64":"AP8="}
"#;
    site.text("topics create t -p 3 -r 1");
    site.lsfs("produce t --input-format json --keep-partitions").input(&utf16(export)).expect(0);
    assert_eq!(site.text("consume t --json"), export);
    site.lsfs("produce t -k ann -H a=1 -p 2").input(b"=1").expect(0);
    assert!(site.text("consume t -p 2 --csv").ends_with("Z,\"ann\",\"'=1\",\"[[\"\"a\"\",\"\"1\"\"]]\",\n"));
}

#[test]
fn a_refusal_names_the_line_and_the_way_on() {
    let site = Site::new();
    site.text("topics create t -p 3 -c cleanup.policy=Compact -c max.message.bytes=1Ki");
    for (bad, cause) in [
        (r#"{"value":1}"#, "no key"),
        (&format!(r#"{{"key":1,"value":"{:2000}"}}"#, ""), "too large"),
        (r#"{"key":1,"value":1,"timestamp":99999999999999}"#, "timestamp"),
        ("{", "not JSON"),
    ] {
        let input = format!("{{\"key\":1,\"value\":1}}\n\n{bad}\n{{\"key\":2,\"value\":2}}\n");
        site.lsfs("produce t --input-format json").input(input.as_bytes()).expect(3).says(&[
            "line 3: ",
            cause,
            "--skip 1 resumes from there\n",
        ]);
    }
    assert_eq!(site.text("consume t"), "1\n".repeat(4));
    for (load, code, list) in [
        ("produce u", 3, r"consume u --format {key}\t{value}\n"),
        ("kvs --dir s load", 2, "kvs --dir s list"),
    ] {
        let load = format!("{load} a.csv b.csv --input-format csv --key-field id --value-field n");
        site.save("a.csv", "id,n\n1,a\n");
        site.save("b.csv", "n;id\nb;2\nc\n");
        site.lsfs(&load).run().expect(code).says(&["b.csv, line 3", "--skip 2 "]);
        site.save("b.csv", "n;id\nb;2\nc;3\n");
        site.text(&format!("{load} --skip 2"));
        assert_eq!(site.text(list), "1\ta\n2\tb\n3\tc\n");
    }
}

#[test]
fn a_dry_run_reports_each_invalid_record_and_stores_nothing() {
    let site = Site::new();
    site.save("good.csv", b"id,n\n1,Zo\xeb\n");
    site.save("bad.csv", "id,n\n1,a\n2\n3,c\n,d\n");
    for (load, code) in [("produce t", 3), ("kvs --dir s load", 2), ("kvs --dir s batch", 2)] {
        let run = |file: &str, flags: &str| {
            let line = format!("{load} --input-format csv --key-field id --dry-run{flags}");
            site.lsfs(&line).input_file(&site.scratch.path(file))
        };
        run("good.csv", "").expect(code).says(&["line 2: it is not UTF-8", "--encoding"]);
        run("good.csv", " --encoding windows-1252")
            .expect(0)
            .prints(&[r#"line 2: key 1, value {"id":"1","n":"Zoë"}"#])
            .says(&["1 valid record", "nothing was stored"]);
        run("bad.csv", "").expect(code).says(&[
            "line 3: it has 1 cell",
            "line 5: its cell",
            "2 of 4 records",
        ]);
        run("bad.csv", " --rejects rejects").expect(0).says(&["would reject 2 of 4 records"]);
        assert!(!site.scratch.path("rejects").exists());
    }
    site.lsfs("produce t --dry-run -p 1").input(b"").expect(0).says(&["partition numbers are not checked"]);
    site.lsfs("topics describe t").run().expect(1);
    assert!(!site.scratch.path("s").exists());

    site.text("topics create c -p 2 -c cleanup.policy=compact -c max.message.bytes=1Ki");
    site.lsfs("produce c --dry-run -p 2").input(b"").expect(1).says(&["no partition 2"]);
    let large = format!("k:{:2000}\n", "");
    site.lsfs("produce c --dry-run").input(b"a\n").expect(3).says(&["no key"]);
    site.lsfs("produce c --dry-run -K :").input(large.as_bytes()).expect(3).says(&["too large"]);
    site.lsfs("produce c --dry-run -K : -z zstd").input(large.as_bytes()).expect(0);
    site.lsfs("produce c --dry-run -p 2").input(b"").expect(1).says(&["no partition 2"]);
    assert_eq!(site.text("consume c"), "");

    site.text("topics create d -p 1 -c max.decompressed.message.bytes=1000");
    for flag in ["", " --dry-run"] {
        site.lsfs(&format!("produce d{flag}")).input(large.as_bytes()).expect(0);
        site.lsfs(&format!("produce d -z zstd{flag}")).input(large.as_bytes()).expect(3).says(&["too large"]);
    }
}

#[test]
fn rejected_records_are_set_aside_and_count_for_skip() {
    let site = Site::new();
    site.text("topics create t -p 1 -c cleanup.policy=compact");
    let rejected = || {
        let lines = fs::read_to_string(site.scratch.path("rejects")).unwrap();
        Vec::from_iter(lines.lines().map(|line| {
            let record: serde_json::Value = serde_json::from_str(line).unwrap();
            assert!(record["file"] == "in" && record["error"].is_string(), "{record}");
            let text = record["text"].as_str().or(record["text_base64"].as_str()).unwrap();
            format!("{} {text}", record["line"])
        }))
    };
    for (load, code, list) in [
        ("produce t", 3, r"consume t --format {key}\t{value}\n"),
        ("kvs --dir s load", 2, "kvs --dir s list"),
    ] {
        let load = format!("{load} in --input-format json --rejects rejects");
        // The parser rejects line 2, and the topic or store line 3. The broken array ends the load.
        let start = b"{\"key\":1,\"value\":1}\n{\"key\":\n{\"value\":3}\n{\"key\":4,\"value\":4}\n";
        site.save("in", [&start[..], b"[{,"].concat());
        site.lsfs(&load).run().expect(code).says(&["stored 2 records and rejected 2; --skip 4 "]);
        site.save("in", [&start[..], b"\xff\n{\"key\":6,\"value\":6}\n"].concat());
        site.lsfs(&format!("{load} --skip 4"))
            .run()
            .expect(0)
            .says(&["rejected 1 of 2 records: see rejects"]);
        assert_eq!(site.text(list), "1\t1\n4\t4\n6\t6\n");
        site.lsfs(&load).run().expect(2).says(&["of an earlier load"]);
        site.lsfs(&format!("{load} --skip 4 --dry-run")).run().expect(0);
        assert_eq!(rejected(), [r#"2 {"key":"#, r#"3 {"value":3}"#, "5 /w=="]);
        fs::remove_file(site.scratch.path("rejects")).unwrap();
    }
    let before = fs::read(site.scratch.path("in")).unwrap();
    site.lsfs("produce t in --rejects in").run().expect(2).says(&["also the input"]);
    site.lsfs("produce t --rejects in").input(b"").expect(2).says(&["has other data"]);
    assert_eq!(fs::read(site.scratch.path("in")).unwrap(), before);
    site.lsfs("produce t --rejects /dev/full").input(b"a\n").expect(3).says(&["could not write rejected"]);
}

#[test]
fn a_failed_write_leaves_whole_lines_in_the_rejects_file() {
    let scratch = Scratch::new();
    let script = r#"trap '' XFSZ; ulimit -f 1; seq 100 | "$0" kvs --dir s load --rejects rejects"#;
    let mut shell = lsfs_proof::command("bash");
    shell.args(["-c", script, env!("CARGO_BIN_EXE_lsfs")]).current_dir(scratch.path(""));
    let ended = shell.output().unwrap();
    assert!(String::from_utf8_lossy(&ended.stderr).contains("could not write rejected"), "{ended:?}");
    assert!(fs::read(scratch.path("rejects")).unwrap().ends_with(b"}\n"));
}

#[test]
fn what_a_store_cannot_keep_is_reported() {
    let scratch = Scratch::new();
    let lsfs =
        |line: &str| Lsfs::new(&Vec::from_iter(line.split(' ').map(OsStr::new))).in_dir(&scratch.path(""));
    let table = "kvs --dir s load --input-format csv --key-field id";
    lsfs(table).input(b"id,n\n1,a\n1,b\n").expect(0).says(&["only 1 of the 2 records"]);
    lsfs(table).input(b"id,n\n1,c\n").expect(0).quietly();
    let timed = br#"{"key":"k","value":1,"timestamp":5}"#;
    lsfs("kvs --dir s load").input(timed).expect(0).says(&[r#"drops "timestamp""#]);
    lsfs("record r --input-format text --encoding koi8-r").input(b"\xc4\xc1\r\n").expect(0);
    assert_eq!(lsfs("cat r").run().text(), "да\n");
    lsfs("record r --encoding koi8-r").input(b"").expect(2).says(&["--input-format text"]);
}

#[test]
#[ignore = "slow"]
fn endless_input_is_refused_within_a_memory_limit() {
    let scratch = Scratch::new();
    for (input, command, expected) in [
        (
            r#"printf 'id,n\n1,"'; yes 2,some name"#,
            "load --input-format csv --key-field id",
            "line 2: it is over",
        ),
        (r#"printf '{"key":"'; yes a | tr -d '\n'"#, "load --input-format jsonl", "it is over"),
        (r"printf 'k:'; yes a | tr -d '\n'", "load -K :", "it is over"),
        (r#"yes "$(printf %01000d 0)" | cat -n"#, r"batch -K '\t'", "the batch is over the limit"),
    ] {
        let script = format!("ulimit -c 0 -v 1000000; {{ {input}; }} | \"$0\" kvs --dir s {command}");
        let mut shell = lsfs_proof::command("bash");
        shell.args(["-c", &script, env!("CARGO_BIN_EXE_lsfs")]).current_dir(scratch.path(""));
        let ended = shell.output().unwrap();
        assert!(
            ended.status.code() == Some(2) && String::from_utf8_lossy(&ended.stderr).contains(expected),
            "{ended:?}"
        );
    }
}

#[test]
fn rows_of_an_open_pipe_are_stored() {
    let site = Site::new();
    let mut producing = site.lsfs("produce t --input-format csv").spawn();
    producing.feed(b"a,b\n1,2\n3,");
    wait_until("the row is there", || site.lsfs("consume t").run().text() == "{\"a\":\"1\",\"b\":\"2\"}\n");
}

#[test]
fn a_time_is_no_offset() {
    let site = Site::new();
    let records = String::from_iter((1..=3).map(|n| format!("{{\"value\":{n},\"timestamp\":{n}000}}")));
    site.lsfs("produce t --input-format json").input(records.as_bytes()).expect(0);
    assert_eq!(site.text("consume t --from @2 --until @3"), "2\n");
    assert_eq!(site.text("consume t --group g --from Earliest --until 1"), "1\n");
    for line in [
        "consume t --from",
        "consume t -g h --from",
        "consume t --until",
        "topics trim t --before",
        "groups reset g --topic t --to",
    ] {
        site.lsfs(&format!("{line} 1798430000000"))
            .run()
            .expect(2)
            .says(&["ends at offset 3", "@1798430000000"]);
    }
    assert_eq!(
        site.lsfs("groups reset g --topic t --to latest --dry-run --json").run().json()["offsets"][0]["offset"],
        3
    );
    assert_eq!(site.text("consume t --group g"), "2\n3\n");
    site.lsfs("consume t -o beginning").run().expect(2).says(&["--from"]);
}

#[test]
fn offsets_outside_the_log_are_clamped_on_request() {
    let site = Site::new();
    site.lsfs("produce t").input("a\nb\nc\n".as_bytes()).expect(0);
    assert_eq!(site.text("consume t --group g"), "a\nb\nc\n");
    site.text("topics trim t --before 2");
    let run = |line: &str, clamp: &str| site.lsfs(line).with("PROGLOG_CLAMP_OFFSETS", clamp).run();
    for (asked, nearest) in [(1, 2), (99, 3)] {
        let reset = format!("groups reset g --topic t --to {asked} --json");
        run(&reset, "false").expect(2);
        assert_eq!(run(&reset, "true").json()["offsets"][0]["offset"], nearest);
    }
    assert_eq!(run("consume t --from 99", "true").expect(0).text(), "");
    run("topics trim t --before 99", "true").expect(2);
    assert_eq!(run("consume t --until 99", "1").text(), "c\n");
}

#[test]
fn small_files_may_come_from_windows_and_have_limits() {
    let site = Site::new();
    site.save("config", utf16("rpc-port = \"8411\"\ninsecure = \"True\"\n[cache]\nslab_size_mib = \"4\"\n"));
    site.lsfs("config --config config").run().expect(0).prints(&["rpc-port = 8411", "insecure = true"]);
    site.lsfs("proglog user add shop --password-stdin").input(&utf16("made-up-sécret\n")).expect(0);
    site.save("password", "\u{feff}made-up-sécret\r\n");
    site.text("topics --user shop --password-file password");
    site.lsfs("seekfs ls")
        .with("PROGLOG_TOKEN_FILE", "/dev/zero")
        .run()
        .expect(0)
        .says(&["over the limit of"]);
    site.text("proglog cert ca --out .");
    site.save("ca.pem", utf16(&fs::read_to_string(site.scratch.path("ca.pem")).unwrap()));
    site.text("proglog cert server --out . --name node");
    for line in [
        "topics --token-file",
        "topics --tls-ca-file",
        "config --config",
        "seekfs ls --config",
        "up --data-dir d --rpc-port 0 --acl-policy-file",
    ] {
        site.lsfs(&format!("{line} /dev/zero")).run().expect(3).says(&["over the limit of"]);
    }
    site.lsfs("record r --input-format text").input(&utf16("ä\n")).expect(0);
    site.lsfs("record r").input(b"b\r\n").expect(0).says(&["CRLF", "--input-format text"]);
    assert_eq!(site.text("cat r"), "ä\nb\r\n");
}

#[test]
fn only_a_terminal_gets_control_characters_escaped() {
    if !lsfs_proof::has_programs(&["script"]) {
        return;
    }
    let site = Site::new();
    for line in ["produce t", "record r", "kvs --dir s load -K :"] {
        site.lsfs(line).input("k:\x1b[2J\u{9b}ä\n".as_bytes()).expect(0);
    }
    for line in [
        "consume t",
        "consume t --json",
        "consume t --csv",
        "cat r",
        "kvs --dir s list",
        "kvs --dir s get k",
        "kvs --dir s dump",
    ] {
        assert!(site.text(line).contains("[2J\u{9b}ä"));
        let mut script = lsfs_proof::command("script");
        script.args(["-qc", &format!("{} {line}", env!("CARGO_BIN_EXE_lsfs")), "/dev/null"]);
        let shown =
            script.current_dir(site.scratch.path("")).env("PROGLOG_SERVER", &site.address).output().unwrap();
        assert!(String::from_utf8_lossy(&shown.stdout).contains(r"1b[2J\u009bä"), "{line}: {shown:?}");
    }
}
