//! Objects that nobody has published, through the S3 door.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

use crate::store::Fault;
use crate::support::{Place, body, wait_until};

const BYTES: usize = 1 << 20;

#[test]
fn an_object_that_is_replaced_is_never_a_mixture_and_no_error() {
    let (place, store) = Place::on_s3();
    place.write("store/raw/a", body(1, BYTES));
    let server = place.serve("--api-objects raw --cache-head-ttl 1h");
    let first = server.ask("GET /raw/a", &["Range: bytes=0-99999"], b"");
    assert!(first.body == body(1, 100_000), "{}", first.text());
    let condition = format!("If-Match: {}", first.headers["etag"]);

    // The beginning of the old one is in the cache, and this store ignores If-Match.
    place.write("store/raw/a", body(2, BYTES));
    assert!(server.get("/raw/a").body == body(2, BYTES));
    assert_eq!(server.ask("GET /raw/a", &[&condition], b"").status, 412);
    store.take_requests();
    assert!(server.get("/raw/a").body == body(2, BYTES));
    assert_eq!(store.take_requests(), [""; 0]);

    for (name, after) in [("shorter", Some(10)), ("gone", None)] {
        place.write(&format!("store/raw/{name}"), body(3, BYTES));
        assert_eq!(server.ask(&format!("HEAD /raw/{name}"), &[], b"").status, 200);
        fs::remove_file(place.path("store/raw").join(name)).unwrap();
        after.inspect(|length| place.write(&format!("store/raw/{name}"), body(4, *length)));
        let answer = server.get(&format!("/raw/{name}"));
        assert!(after.map_or(answer.status == 404, |length| answer.body == body(4, length)), "{answer:?}");
    }
}

#[test]
fn what_is_known_is_asked_again_and_served_while_the_store_is_away() {
    let (place, store) = Place::on_s3();
    place.write("store/raw/a", "one");
    let server = place.serve("--api-objects raw --api-objects-write true --cache-head-ttl 50ms");
    let seen = || (server.get("/raw/a").text(), server.get("/raw?list-type=2").all("Key").join(" "));
    assert_eq!(seen(), ("one".into(), "a".into()));
    place.write("store/raw/a", "two");
    place.write("store/raw/b", "");
    wait_until("the change is seen", || seen() == ("two".into(), "a b".into()));
    store.set(Fault::Away);
    assert_eq!((server.get("/raw/b").status, server.ask("PUT /raw/a", &[], b"three").status), (503, 503));
    assert_eq!(seen(), ("two".into(), "a b".into()));
}

#[test]
fn no_request_leaves_the_buckets_that_are_named() {
    let (place, store) = Place::on_s3();
    place.write("store/private/a", "secret");
    place.write("in/a", "a");
    place.ok("seekfs publish in --ns data");
    let server = place.serve("--api-objects raw,seekfs --api-objects-write true");
    store.take_requests();
    for (request, header) in [
        ("GET /raw/../private/a", "A: b"),
        ("GET /raw/%2e%2E/private/a", "A: b"),
        ("GET /raw/..%2Fprivate%2Fa", "A: b"),
        ("PUT /raw/../private/a", "A: b"),
        ("PUT /private/a", "A: b"),
        ("GET /raw?policy", "A: b"),
        ("PUT /raw?policy", "A: b"),
        ("PUT /raw/a?acl", "A: b"),
        ("DELETE /raw", "A: b"),
        ("DELETE /raw/a?versionId=1", "A: b"),
        ("PUT /raw/a", "x-amz-copy-source: private/a"),
        ("PUT /raw/a", "x-amz-acl: public-read"),
        ("PUT /raw/a", "Content-Encoding: aws-chunked"),
        ("PUT /raw/a", "Origin: http://example.org"),
        ("PUT /seekfs/namespaces/data/HEAD", "A: b"),
        ("POST /seekfs?delete", "A: b"),
    ] {
        let answer = server.ask(request, &[header, "Content-Length: 0"], b"");
        assert!(answer.status >= 400, "{request} {header}: {}", answer.status);
        assert_eq!(store.take_requests(), [""; 0], "{request} {header}");
    }
}

#[test]
fn the_environment_of_aws_is_heeded() {
    let (place, store) = Place::on_s3();
    place.write("in/a", "a");
    place.ok(&format!(
        "unset SEEKFS_S3_ENDPOINT; AWS_ENDPOINT_URL={} seekfs publish in --ns data --s3-bucket seekfs",
        store.url
    ));
    place.ok("AWS_ENDPOINT_URL_S3=http://127.0.0.1:1 seekfs cat --ns data a");
    for (script, hint) in [
        (
            "unset AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY; AWS_EC2_METADATA_DISABLED=true seekfs ls",
            "there are no access keys",
        ),
        (
            "unset SEEKFS_S3_ENDPOINT; AWS_ENDPOINT_URL=http://127.17.1.1:7070 seekfs serve --api-objects raw --api-listen 127.17.1.1:7070",
            "this server itself",
        ),
        ("seekfs serve --api-tokens data=hush", "api.tokens cannot be"),
    ] {
        let (code, said) = place.run(script);
        assert!(code == 2 && said.contains(hint) && !said.contains("hush"), "{script}: {code} {said}");
    }
}

#[test]
fn who_writes_here_reads_it_at_once() {
    let (place, store) = Place::on_s3();
    let reading = place.serve("--api-objects raw");
    assert_eq!(reading.ask("PUT /raw/a", &[], b"one").status, 403);
    let server = place.serve("--api-objects raw --api-objects-write true --cache-head-ttl 1h");
    let listed = || server.get("/raw?list-type=2").all("Key");
    assert_eq!(listed(), [""; 0]);
    for text in ["one", "two"] {
        let put = server.ask(
            "PUT /raw/a%20b",
            &["Content-Type: text/plain", "x-amz-meta-step: 7"],
            text.as_bytes(),
        );
        let read = server.get("/raw/a%20b");
        assert_eq!(
            (put.status, read.text(), listed()),
            (200, text.into(), vec!["a b".into()]),
            "{}",
            put.text()
        );
        assert_eq!((&read.headers["etag"], &*read.headers["x-amz-meta-step"]), (&put.headers["etag"], "7"));
    }
    assert_eq!(server.get("/raw/a%20b").headers["content-security-policy"], "sandbox");
    let (mut not_text, mut status) = (TcpStream::connect(server.address()).unwrap(), [0; 12]);
    write!(not_text, "PUT /raw/c HTTP/1.1\r\nHost: {}\r\n", server.address()).unwrap();
    not_text.write_all(b"Content-Length: 1\r\nx-amz-meta-a: \xe9\r\n\r\nx").unwrap();
    not_text.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 400");
    let wrong = format!("x-amz-content-sha256: {}", "0".repeat(64));
    assert!(server.ask("PUT /raw/a%20b", &[&wrong], b"damaged").status >= 400);
    assert_eq!(fs::read(place.path("store/raw/a b")).unwrap(), b"two");
    assert_eq!(server.ask("DELETE /raw/a%20b", &[], b"").status, 204);
    assert_eq!((server.get("/raw/a%20b").status, listed()), (404, vec![]));

    // This store checks signatures.
    store.take_requests();
    assert_eq!(server.ask("PUT /raw/x//%C3%BC+%25", &[], b"odd").status, 200);
    assert_eq!(store.take_requests(), ["PUT /raw/x//%C3%BC%2B%25"]);
}
