//! Namespaces through the S3 door, request by request.

use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{HttpRequest, HttpRequestBody};

use crate::support::{Place, body, wait_until};

#[test]
fn files_are_read_with_ranges_conditions_and_versions() {
    let (place, bytes) = (Place::new(), body(1, 300_000));
    place.write("in/dir/a b+c", &bytes);
    place.write("in/empty", "");
    place.ok("seekfs publish in --ns My_data; seekfs pin good --ns My_data; echo new > 'in/dir/a b+c'; seekfs publish in --ns My_data");
    let server = place.serve("");
    let (old, new) = ("/My_data.v1/dir/a%20b%2Bc", "/My_data/dir/a%20b%2Bc");
    let whole = server.get(old);
    let (etag, time) = (&whole.headers["etag"], &whole.headers["last-modified"]);
    assert!(whole.body == bytes && whole.headers["x-amz-version-id"] == "1");
    assert_eq!(
        etag,
        &format!("\"{}\"", &place.ok("seekfs cat --ns My_data --at 1 'dir/a b+c' | sha256sum")[..64])
    );
    let head = server.ask(&format!("HEAD {old}"), &[], b"");
    assert_eq!(
        (&head.headers["etag"], &*head.headers["content-length"], head.body.len()),
        (etag, "300000", 0)
    );
    assert_eq!(server.get(new).body, b"new\n");
    assert_eq!(server.get(&format!("{new}?x-id=Whatever")).body, b"new\n");
    for version in ["1", "v-1", "good"] {
        assert!(server.get(&format!("{new}?versionId={version}")).body == bytes, "{version}");
    }
    for (header, status, range) in [
        ("Range: bytes=65530-65545", 206, 65_530..65_546),
        ("Range: bytes=100-", 206, 100..300_000),
        ("Range: bytes=299999-999999999", 206, 299_999..300_000),
        ("Range: bytes=-5", 206, 299_995..300_000),
        ("Range: bytes=300000-", 416, 0..0),
        (&format!("If-Match: {etag}"), 200, 0..300_000),
        ("If-Match: \"other\"", 412, 0..0),
        (&format!("If-None-Match: {etag}"), 304, 0..0),
        ("If-None-Match: *", 304, 0..0),
        ("If-None-Match: \"other\"", 200, 0..300_000),
        (&format!("If-Modified-Since: {time}"), 304, 0..0),
        ("If-Unmodified-Since: Sat, 01 Jan 2000 00:00:00 GMT", 412, 0..0),
        ("Authorization: AWS4-HMAC-SHA256 whatever", 200, 0..300_000),
    ] {
        let answer = server.ask(&format!("GET {old}"), &[header], b"");
        assert_eq!(answer.status, status, "{header}: {}", answer.text());
        assert!(status >= 400 || answer.body == bytes[range.clone()], "{header}");
        match status {
            206 => assert_eq!(
                answer.headers["content-range"],
                format!("bytes {}-{}/300000", range.start, range.end - 1)
            ),
            416 => assert_eq!(answer.headers["content-range"], "bytes */300000"),
            _ => {}
        }
    }
    assert_eq!(server.ask("GET /My_data/empty", &["Range: bytes=-5"], b"").status, 200);
    assert_eq!(
        server.get(&format!("{new}?response-content-type=text/plain")).headers["content-type"],
        "text/plain"
    );
    assert_eq!(
        server.get(&format!("{new}?response-content-type=text/html")).headers["content-security-policy"],
        "sandbox"
    );
    assert_eq!(server.get(&format!("{new}?X-Amz-Signature=0&X-Amz-Expires=1")).status, 200);
    for (target, status, code) in [
        ("/other/a", 404, "NoSuchBucket"),
        ("/My_data.v9/a", 404, "NoSuchBucket"),
        ("/a%20b/a", 400, "InvalidBucketName"),
        ("/My_data/none", 404, "NoSuchKey"),
        ("/My_data/dir/", 404, "NoSuchKey"),
        ("/My_data/../My_data/empty", 404, "NoSuchKey"),
        ("/My_data/empty?versionId=9", 404, "NoSuchVersion"),
        ("/My_data.v1/empty?versionId=2", 404, "NoSuchVersion"),
        ("/My_data?list-type=2&continuation-token=broken", 400, "InvalidArgument"),
        ("/My_data?list-type=2&max-keys=-1", 400, "InvalidArgument"),
        ("/other?location", 404, "NoSuchBucket"),
        ("/My_data?acl", 501, "NotImplemented"),
    ] {
        let answer = server.get(target);
        assert_eq!((answer.status, answer.all("Code")), (status, vec![code.to_string()]), "{target}");
    }
    assert_eq!(
        ["/My_data", "/other"].map(|bucket| server.ask(&format!("HEAD {bucket}"), &[], b"").status),
        [200, 404]
    );
    assert_eq!(
        (server.get("/My_data?location").status, server.get("/").all("Name")),
        (200, vec!["My_data".into()])
    );
    assert_eq!(server.log(), "");
}

#[test]
fn all_pages_of_a_listing_are_of_one_version() {
    let place = Place::new();
    ["a", "b/1", "b/2", "b-c", "c/x/1", "d &<"]
        .iter()
        .for_each(|name| place.write(&format!("in/{name}"), name));
    place.ok("seekfs publish in --ns ab");
    let server = place.serve("--cache-head-ttl 10ms");
    let page = |query: &str| {
        let answer = server.get(&format!("/ab?{query}"));
        let names = [answer.all("Key"), answer.all("CommonPrefixes><Prefix")].concat().join(" ");
        (names, answer.all("NextContinuationToken").pop().or(answer.all("NextMarker").pop()))
    };
    for (query, names) in [
        ("", "a b-c b/1 b/2 c/x/1 d &amp;&lt;"),
        ("delimiter=/&encoding-type=url", "a b-c d%20%26%3C b/ c/"),
        ("delimiter=/&prefix=c/", "c/x/"),
        ("delimiter=-&prefix=b", "b/1 b/2 b-"),
        ("prefix=none", ""),
        ("max-keys=0", ""),
    ] {
        assert_eq!(
            [page(query), page(&format!("list-type=2&{query}"))],
            [(); 2].map(|()| (names.to_string(), None))
        );
    }
    assert_eq!(page("list-type=2&start-after=b/1&max-keys=1").0, "b/2");
    assert_eq!(page("delimiter=/&max-keys=3"), ("a b-c b/".into(), Some("b/".into())));
    assert_eq!(page("delimiter=/&max-keys=1&marker=b/").0, "c/");

    let (first, token) = page("list-type=2&delimiter=/&max-keys=3");
    place.ok("rm -r in/c; seekfs publish in --ns ab");
    wait_until("the server has the new version", || page("prefix=c").0.is_empty());
    let rest = page(&format!("list-type=2&delimiter=/&max-keys=3&continuation-token={}", token.unwrap()));
    assert_eq!((&*first, rest), ("a b-c b/", ("d &amp;&lt; c/".into(), None)));
}

#[test]
fn writes_are_refused_before_their_body_is_read() {
    let place = Place::new();
    place.write("in/a", "a");
    place.ok("seekfs publish in --ns data");
    let server = place.serve("");
    let chunked =
        ["Content-Encoding: aws-chunked", "x-amz-content-sha256: STREAMING-UNSIGNED-PAYLOAD-TRAILER"];
    let form = ["Content-Type: multipart/form-data; boundary=x", "Accept: */*"];
    for request in [
        "PUT /data/a",
        "PUT /new",
        "DELETE /data/a",
        "POST /data?delete",
        "POST /data/a?uploads",
        "POST /data",
    ] {
        for headers in [chunked, form] {
            // The body never comes.
            let answer = server.ask(request, &[headers[0], headers[1], "Content-Length: 5000000000"], b"");
            assert_eq!((answer.status, answer.all("Code")), (403, vec!["AccessDenied".into()]), "{request}");
            assert!(answer.text().contains("lsfs publish"));
        }
    }
}

#[test]
fn a_header_that_is_not_signed_is_refused_whatever_the_access_key() {
    let (place, _store) = Place::on_s3();
    let server = place.serve("--api-tokens {'*'='secret'} --api-objects raw --api-objects-write true");
    // No signature covers the access key, and any one names the token `*`. So who has seen a request can send it with another.
    for key in ["a", "ü"] {
        let signed = format!(
            "Authorization: AWS4-HMAC-SHA256 Credential={key}/20200101/r/s3/aws4_request, SignedHeaders=host, Signature={}",
            "0".repeat(64)
        );
        let headers = [&signed, "x-amz-content-sha256: UNSIGNED-PAYLOAD", "x-amz-storage-class: GLACIER"];
        let answer = server.ask("PUT /raw/a", &headers, b"");
        assert_eq!(answer.all("Message"), ["x-amz-storage-class is not signed"], "{key}");
    }
}

#[test]
fn signed_headers_may_be_unsorted_or_absent_but_none_can_be_added() {
    let (place, _store) = Place::on_s3();
    place.write("in/a", "a");
    place.ok("seekfs publish in --ns data");
    let server = place.serve("--api-tokens {'*'='secret'} --api-objects raw --api-objects-write true");
    let ask = |method: &str, path: &str, list: &str, added: &str| {
        let keys = AwsCredential { key_id: "any".into(), secret_key: "secret".into(), token: None };
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.method_mut() = method.parse().unwrap();
        *request.uri_mut() = format!("http://127.0.0.1{path}").parse().unwrap();
        AwsAuthorizer::new(&keys, "s3", "us-east-1").try_authorize(&mut request, None).unwrap();
        let headers = request.headers().iter().filter(|(name, _)| *name != "host");
        let lines = headers.map(|(name, value)| format!("{name}: {}", value.to_str().unwrap()));
        let lines: Vec<_> =
            lines.map(|line| line.replace("host;x-amz-content-sha256;x-amz-date", list)).collect();
        assert!(lines.iter().any(|line| line.contains(list)), "{lines:?}");
        let lines: Vec<&str> = lines.iter().map(String::as_str).chain([added]).collect();
        server.ask(&format!("{method} {path}"), &lines, b"")
    };
    for (list, status) in [
        ("host;x-amz-content-sha256;x-amz-date", 200),
        ("x-amz-date;host;x-amz-content-sha256", 200),
        ("content-md5;host;x-amz-content-sha256;x-amz-date", 200),
        ("accept;host;x-amz-content-sha256;x-amz-date", 403),
        ("host;x-amz-date", 403),
    ] {
        assert_eq!(ask("GET", "/data/a", list, "accept: */*").status, status, "{list}");
    }
    // A name with capitals counts as absent, so it must not count as signed.
    let list = "host;x-amz-content-sha256;x-amz-date;X-Amz-Storage-Class";
    let answer = ask("PUT", "/raw/a", list, "x-amz-storage-class: GLACIER");
    assert_eq!(answer.all("Message"), ["x-amz-storage-class is not signed"]);
}

/// A path with a query that lists these headers, and a signature that covers only the host.
fn presign(method: &str, path: &str, list: &str, secret: &str, age_seconds: i64) -> String {
    let signed_at = jiff::Timestamp::now() - jiff::SignedDuration::from_secs(age_seconds);
    let time = signed_at.strftime("%Y%m%dT%H%M%SZ").to_string();
    let credential = format!("any/{}/us-east-1/s3/aws4_request", &time[..8]);
    let query = [
        ("X-Amz-Algorithm", "AWS4-HMAC-SHA256"),
        ("X-Amz-Credential", &credential),
        ("X-Amz-Date", &time),
        ("X-Amz-Expires", "3600"),
        ("X-Amz-SignedHeaders", list),
        ("response-content-type", "a/b;c=+&d"),
    ];
    let query = &query[..if method == "GET" { 6 } else { 5 }];
    let canonical =
        s3s_sigv4::create_presigned_canonical_request(method, path, query, [("host", "127.0.0.1")]);
    let date = s3s_sigv4::AmzDate::parse(&time).unwrap();
    let text = s3s_sigv4::create_string_to_sign(&canonical, &date, "us-east-1", "s3");
    let signature = s3s_sigv4::calculate_signature(&text, secret, &date, "us-east-1", "s3");
    let query = canonical.lines().nth(2).unwrap();
    format!("{method} {path}?{query}&X-Amz-Signature={signature}")
}

#[test]
fn a_presigned_url_may_name_absent_headers_but_none_can_be_added() {
    let (place, _store) = Place::on_s3();
    place.write("in/a", "a");
    place.write("in/b", "b");
    place.ok("seekfs publish in --ns data");
    let server = place.serve("--api-tokens {'*'='secret'} --api-objects raw --api-objects-write true");
    let link = presign("GET", "/data/a", "host;range", "secret", 0);
    assert_eq!(server.ask(&link, &[], b"").body, b"a");
    for (refused, headers) in [
        (link.clone(), &["range: bytes=0-0"][..]),
        (link.replace("/data/a", "/data/b"), &[]),
        (link.replace("Expires=3600", "Expires=7200"), &[]),
        (link.replace("%3Brange", "%3Bother"), &[]),
        (presign("GET", "/data/a", "host;range", "guess", 0), &[]),
        (presign("GET", "/data/a", "host;range", "secret", 7200), &[]),
    ] {
        assert_eq!(server.ask(&refused, headers, b"").status, 403, "{refused}");
    }
    let link = presign("PUT", "/raw/a", "host;X-Amz-Storage-Class", "secret", 0);
    let answer = server.ask(&link, &["x-amz-storage-class: GLACIER"], b"");
    assert_eq!(answer.all("Message"), ["x-amz-storage-class is not signed"]);
    assert_eq!(server.ask(&link, &[], b"new").status, 200);
}

#[test]
fn a_stranger_is_not_waited_for() {
    let (place, _store) = Place::on_s3();
    let server = place.serve("--api-tokens {'*'='secret'} --api-objects raw --api-objects-write true");
    let now = place.ok("date -u +%Y%m%dT%H%M%SZ");
    let signed = format!(
        "Authorization: AWS4-HMAC-SHA256 Credential=a/{}/r/sts/aws4_request, SignedHeaders=host, Signature={}",
        &now[..8],
        "0".repeat(64)
    );
    for request in ["GET /raw/a", "PUT /raw/a"] {
        assert_eq!(
            server
                .ask(request, &[&signed, &format!("x-amz-date: {}", now.trim()), "Content-Length: 1"], b"")
                .status,
            403
        );
    }
}

#[test]
fn no_namespace_gets_a_name_that_the_door_cannot_serve() {
    let place = Place::new();
    place.write("in/a", "a");
    for name in ["blob", "readv", "list", "v1", "metrics", "console", "data.v2"] {
        let (code, said) = place.run(&format!("seekfs publish in --ns {name}"));
        assert!(code == 2 && said.contains("choose another one"), "{name}: {code} {said}");
    }
    // Each route of any door is in that list.
    let routes =
        place.ok(&format!("grep -rhoP '\\.route\\(\"/\\K[^/\"]+' '{}'/../*/src", env!("CARGO_MANIFEST_DIR")));
    assert!(routes.lines().count() > 20);
    assert_eq!(routes.lines().find(|route| !seekfs::layout::ROUTES.contains(route)), None);
}
