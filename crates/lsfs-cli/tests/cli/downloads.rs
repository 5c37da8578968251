//! What ends a download that has begun.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::path::Path;

use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{HttpRequest, HttpRequestBody};

use crate::backup::{at, start};
use crate::support::{Lsfs, Random, Scratch, wait_until};
use crate::up::{publish_bytes, stop};

/// More than the buffers of two sockets hold, so a download waits for its client.
const BYTES: usize = 16 << 20;

/// A node with ACLs, as its admin sees it.
struct Admin {
    address: String,
    token: String,
}

impl Admin {
    fn new(address: String, data: &Path) -> Admin {
        publish_bytes(data, &["docs"], &vec![7; BYTES]);
        let token = at(&address, "user add root").run().expect(0).text().trim().to_string();
        let admin = Admin { address, token };
        admin.run("acl add root * admin");
        admin.run("acl add shop namespace:* consume");
        admin
    }

    fn command(&self, line: &str) -> Lsfs {
        at(&self.address, line).with("PROGLOG_TOKEN", &self.token)
    }

    fn run(&self, line: &str) -> String {
        self.command(line).run().expect(0).text().trim().to_string()
    }

    /// Headers that sign a request for a path as the user `shop`.
    fn sign(&self, path: &str) -> String {
        let key: serde_json::Value = serde_json::from_str(&self.run("user s3-key shop --json")).unwrap();
        let secret_key = key["secret_access_key"].as_str().unwrap().to_string();
        let keys = AwsCredential { key_id: "shop".to_string(), secret_key, token: None };
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.uri_mut() = format!("http://x{path}").parse().unwrap();
        AwsAuthorizer::new(&keys, "s3", "us-east-1").try_authorize(&mut request, None).unwrap();
        let headers = request.headers().iter();
        headers.map(|(name, value)| format!("{name}: {}\r\n", value.to_str().unwrap())).collect()
    }
}

/// A response whose head has arrived.
struct Download {
    head: String,
    body: BufReader<TcpStream>,
}

impl Download {
    /// With HTTP/1.0, so that a body is never in chunks.
    fn begin(address: &str, request: &str, headers: &str, body: &str) -> Download {
        let mut stream = TcpStream::connect(address).unwrap();
        let length = body.len();
        write!(stream, "{request} HTTP/1.0\r\nHost: x\r\n{headers}Content-Length: {length}\r\n\r\n{body}")
            .unwrap();
        let (mut head, mut body) = (String::new(), BufReader::new(stream));
        while body.read_line(&mut head).unwrap() > 2 {}
        Download { head, body }
    }

    fn is_ok(&self) -> bool {
        self.head.starts_with("HTTP/1.0 200")
    }

    fn rest(mut self) -> Vec<u8> {
        assert!(self.is_ok(), "{}", self.head);
        let mut rest = Vec::new();
        if let Err(error) = self.body.read_to_end(&mut rest) {
            assert_eq!(error.kind(), ErrorKind::ConnectionReset);
        }
        rest
    }

    /// Whether the body has the length that the head announces.
    fn completes(self) -> bool {
        let length = self.head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let length: usize = length.unwrap().parse().unwrap();
        self.rest().len() == length
    }
}

fn bearer(token: &str) -> String {
    format!("Authorization: Bearer {token}\r\n")
}

/// A body for `/readv` that asks for the start of a file until it has [`BYTES`].
fn items(path: &str, len: usize) -> String {
    serde_json::to_string(&vec![serde_json::json!({"path": path, "off": 0, "len": len}); BYTES / len])
        .unwrap()
}

fn status_of_last_frame(mut frames: &[u8]) -> u32 {
    let mut status = 0;
    while let Some((head, rest)) = frames.split_first_chunk::<12>() {
        let [first, length, _] = head.as_chunks::<4>().0 else { unreachable!() };
        (status, frames) = (u32::from_le_bytes(*first), &rest[u32::from_le_bytes(*length) as usize..]);
    }
    status
}

#[test]
fn a_download_ends_when_its_caller_loses_the_right() {
    let (_scratch, data) = Scratch::with_path("data");
    let (running, address) = start(&data);
    let admin = Admin::new(address.clone(), &data);
    for (change, completes) in [
        ("acl add shop namespace:other consume --deny", true),
        ("user add shop --replace", false),
        ("user remove shop", false),
        ("acl add shop namespace:docs consume --deny", false),
    ] {
        let login = bearer(&admin.run("user add shop --replace"));
        let downloads = [
            Download::begin(&address, "GET /blob?ns=docs&path=a", &login, ""),
            Download::begin(&address, "POST /readv?ns=docs", &login, &items("a", BYTES)),
            Download::begin(&address, "GET /docs.v1/a", &admin.sign("/docs.v1/a"), ""),
        ];
        let framed = Download::begin(&address, "POST /readv?ns=docs&framed", &login, &items("a", 64 << 10));
        admin.run(change);
        assert_eq!(downloads.map(Download::completes), [completes; 3], "{change}");
        assert_eq!(status_of_last_frame(&framed.rest()), if completes { 200 } else { 403 }, "{change}");
    }

    // The files of a topic need its ACL, too.
    let (login, path) = (bearer(&admin.run("user add shop")), "s/0/00000000000000000000.log");
    admin.run("acl add shop s consume");
    admin.run("topics create s -c remote.storage.enable=true -c remote.storage.delay.ms=0");
    admin.command("produce -q s").input(&Random::from(1).bytes(32 << 10)).expect(0);
    let begin = || Download::begin(&address, "POST /readv?ns=topics", &login, &items(path, 4 << 10));
    wait_until("the upload", || begin().is_ok());
    // An admin may be reading the files of a deleted topic with this name.
    admin.run("acl add shop * admin");
    let download = begin();
    admin.run("acl remove shop * admin");
    assert!(!download.completes());
    assert!(begin().completes());

    let download = begin();
    admin.run("acl add shop s consume --deny");
    assert!(!download.completes());
    stop(running);
}

#[test]
fn a_download_outlasts_the_expiry_of_its_token_but_not_its_user() {
    let (_scratch, data) = Scratch::with_path("data");
    let (running, address) = start(&data);
    let admin = Admin::new(address.clone(), &data);
    let begin = |login: &str| Download::begin(&address, "GET /blob?ns=docs&path=a", login, "");
    // On a busy machine, the token may expire before the downloads have begun.
    let attempt = |seconds| {
        let login = bearer(&admin.run(&format!("user add shop --valid-for {seconds}s")));
        let downloads = [begin(&login), begin(&login)];
        downloads.iter().all(Download::is_ok).then_some((login, downloads))
    };
    let (login, [first, second]) = (1..60).find_map(attempt).unwrap();
    let head = || Download::begin(&address, "HEAD /blob?ns=docs&path=a", &login, "").head;
    wait_until("the token has expired", || head().starts_with("HTTP/1.0 401"));
    assert!(first.completes());
    admin.run("user remove shop");
    assert!(!second.completes());
    stop(running);
}
