//! The built command and a real S3 server: many files, many publishers of which some are killed, and garbage collection beside
//! them, while a server is being read.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use crate::support::{Place, Running, SEEKFS};

const FILES: usize = 1000;
const PUBLISHERS: usize = 20;
const FILES_OF_PUBLISHER: usize = 10;

/// Mostly small files, some larger ones, and a few with several pages.
fn body(number: usize) -> Vec<u8> {
    let length = match number {
        number if number % 333 == 1 => 9 << 20,
        number if number % 50 == 1 => 200_000 + number,
        number => number * 37 % 5000,
    };
    (0..length).map(|at| (number * 31 + at / 7 + at) as u8).collect()
}

fn command(place: &Place, arguments: &str) -> Command {
    let mut command = place.command(SEEKFS);
    command.args(arguments.split(' ')).env("SEEKFS_NS", "data").stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn ok(place: &Place, arguments: &str) -> String {
    let output = command(place, arguments).output().unwrap();
    assert!(output.status.success(), "{arguments}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Asks for something, and returns the body of the answer.
fn ask(server: &Running, request: &str, body: &str) -> Vec<u8> {
    let answer = server.ask(request, &["Content-Type: application/json"], body.as_bytes());
    assert_eq!(answer.status, 200, "{request}: {}", answer.text());
    answer.body
}

#[test]
#[ignore = "slow"]
fn a_thousand_files_twenty_publishers_and_a_collector_on_an_s3_server() {
    let (place, _line) = Place::on_s3();
    let files: BTreeMap<String, Vec<u8>> =
        (0..FILES).map(|number| (format!("{}/{number}", number % 7), body(number))).collect();
    for (path, body) in &files {
        place.write(&format!("in/{path}"), body);
    }
    assert_eq!(ok(&place, "publish in --to in"), "v-1\n");
    ok(&place, "pin first");

    let server = place.serve("--cache-l2-segment-path cache --cache-l2-ssd-gib 0.1");
    let read_all = |version: &str| {
        for (path, body) in &files {
            let read = ask(&server, &format!("GET /blob?ns=data&path=in/{path}{version}"), "");
            assert!(read == *body, "{path}{version}: {} bytes instead of {}", read.len(), body.len());
        }
        let (items, bodies): (Vec<_>, Vec<_>) = files
            .iter()
            .filter(|(_, body)| (100..10_000).contains(&body.len()))
            .map(|(path, body)| {
                (serde_json::json!({"path": format!("in/{path}"), "off": 7, "len": 90}), &body[7..97])
            })
            .unzip();
        let items = serde_json::Value::from(items).to_string();
        assert!(
            ask(&server, &format!("POST /readv?ns=data{version}"), &items) == bodies.concat(),
            "{version}"
        );
    };
    read_all("");

    // Each has a folder of its own. Some are killed, each at another moment.
    let publishers: Vec<_> = (0..PUBLISHERS)
        .map(|publisher| {
            for number in 0..FILES_OF_PUBLISHER {
                place.write(&format!("p{publisher}/{number}"), body(publisher * 50 + number));
            }
            command(&place, &format!("publish p{publisher} --to p{publisher}")).spawn().unwrap()
        })
        .collect();
    let ended: Vec<bool> = thread::scope(|scope| {
        let waiting: Vec<_> = publishers
            .into_iter()
            .enumerate()
            .map(|(number, mut publisher)| {
                scope.spawn(move || {
                    if number % 3 == 0 {
                        // Where it is then, nobody knows: that is the point.
                        thread::sleep(Duration::from_millis(number as u64 * 60));
                        let _ended = publisher.kill();
                    }
                    let output = publisher.wait_with_output().unwrap();
                    let said = String::from_utf8_lossy(&output.stderr).into_owned();
                    assert!(number % 3 == 0 || output.status.success(), "publisher {number}: {said}");
                    output.status.success()
                })
            })
            .collect();
        while !waiting.iter().all(|publisher| publisher.is_finished()) {
            ok(&place, "gc --grace 1m --versions 2");
            read_all("&v=1");
        }
        waiting.into_iter().map(|publisher| publisher.join().unwrap()).collect()
    });

    // One that was killed has published everything or nothing.
    let listed = ok(&place, "ls");
    for (publisher, has_ended) in ended.into_iter().enumerate() {
        let there = listed.lines().filter(|line| line.contains(&format!(" p{publisher}/"))).count();
        assert!(
            there == FILES_OF_PUBLISHER || there == 0 && !has_ended,
            "publisher {publisher}: {there} files"
        );
    }
    ok(&place, "gc --grace 0s --versions 0");
    ok(&place, "gc --grace 0s --versions 0");
    ok(&place, "verify");
    ok(&place, "verify --at v-1");
    read_all("&v=1");

    // The bucket is the same in another place.
    place.ok("cp -r store/seekfs copy");
    assert_eq!(ok(&place, "ls --s3-endpoint copy"), ok(&place, "ls"));
    ok(&place, "verify --s3-endpoint copy");
}
