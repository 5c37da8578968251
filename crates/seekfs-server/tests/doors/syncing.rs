//! What keeps a client of the S3 endpoint from staying with old bytes.

use crate::support::Place;

#[test]
fn times_conditions_and_versions_follow_the_bytes() {
    let place = Place::new();
    place.write("in/dir/stays", "");
    let server = place.serve("--cache-head-ttl 0s");
    let write = |text: &str, time: u32| {
        format!("printf {text} > in/a; touch -d @{time} in/a; seekfs publish in -n data")
    };
    let seen = [write("one", 2000), write("two", 1000), "seekfs restore 1 -n data".into()].map(|change| {
        place.ok(&change);
        ["/data/a", "/data/dir/stays"].map(|path| server.get(path).headers)
    });
    let times = |file: usize| {
        seen.each_ref().map(|of| httpdate::parse_http_date(&of[file]["last-modified"]).unwrap())
    };
    assert!(
        times(0).is_sorted_by(|earlier, later| earlier < later) && times(1) == [times(1)[0]; 3],
        "{seen:?}"
    );

    let [(old, old_time), (new, new_time)] =
        [1, 2].map(|at| (&seen[at][0]["etag"], &seen[at][0]["last-modified"]));
    for (condition, status) in [
        (format!("If-Range: {old}"), 200),
        (format!("If-Range: {old_time}"), 200),
        (format!("If-Range: W/{new}"), 200),
        (format!("If-Range: {new}"), 206),
        (format!("If-Range: {new_time}"), 206),
        (format!("If-None-Match: {old}, W/{new}"), 304),
        (format!("If-None-Match: {old}\r\nIf-None-Match: {new}"), 304),
        (format!("If-Match: {old}, {new}"), 206),
        (format!("If-Match: {old}, \"other\""), 412),
    ] {
        assert_eq!(
            server.ask("GET /data/a", &["Range: bytes=1-", &condition], b"").status,
            status,
            "{condition}"
        );
    }

    place.ok("rm in/a; seekfs publish in -n data");
    let (mut markers, mut rows) = (Some(String::new()), Vec::new());
    while let Some(after) = markers {
        let page = server.get(&format!("/data?versions&max-keys=1{after}"));
        rows.push(["Key", "VersionId", "IsLatest", "Size"].map(|name| page.all(name)).concat().join(" "));
        let next = page.all("NextKeyMarker").pop().zip(page.all("NextVersionIdMarker").pop());
        markers = next.map(|(key, version)| format!("&key-marker={key}&version-id-marker={version}"));
    }
    assert_eq!(rows, ["a 4 true", "a 3 false 3", "a 2 false 3", "a 1 false 3", "dir/stays 4 true 0"]);
    assert!(server.get("/data?versions&delimiter=/").all("Prefix").contains(&"dir/".to_string()));
}

#[test]
fn a_listing_and_a_get_agree() {
    let (place, _line) = Place::on_s3();
    let [server, writer] =
        [(); 2].map(|()| place.serve("--api-objects raw --api-objects-write true --cache-head-ttl 1h"));
    let put = |key: &str, text: &str| {
        assert_eq!(writer.ask(&format!("PUT /raw/{key}"), &[], text.as_bytes()).status, 200)
    };
    let sizes = |prefix: &str| server.get(&format!("/raw?list-type=2&prefix={prefix}")).all("Size").join(" ");
    put("a", "old");
    assert_eq!(server.get("/raw/a").text(), "old");
    put("a", "newer");
    assert_eq!([sizes(""), server.get("/raw/a").text()], ["5", "newer"]);
    put("b", "b");
    assert_eq!([sizes(""), server.get("/raw/b").text(), sizes("")], ["5", "b", "5 1"]);
    writer.ask("DELETE /raw/a", &[], b"");
    assert_eq!((sizes("a"), server.get("/raw/a").status, sizes("")), ("".into(), 404, "1".into()));
}

#[test]
fn an_upload_in_chunks_arrives_whole_or_not_at_all() {
    let (place, _line) = Place::on_s3();
    let server = place.serve("--api-objects raw --api-objects-write true");
    let headers = [
        "Content-Encoding: aws-chunked",
        "x-amz-decoded-content-length: 3",
        "x-amz-trailer: x-amz-checksum-crc32",
    ];
    let sound = "2\r\nab\r\n1\r\nc\r\n0\r\nx-amz-checksum-crc32:NSRBwg==\r\n\r\n";
    for body in [&sound.replace("ab", "ba"), &sound[..13], &sound[..16], &sound[7..], "abc\n"] {
        assert_eq!(
            (server.ask("PUT /raw/a", &headers, body.as_bytes()).status, server.get("/raw/a").status),
            (400, 404),
            "{body:?}"
        );
    }
    assert_eq!(server.ask("PUT /raw/a", &headers, sound.as_bytes()).status, 200);
    assert_eq!(server.get("/raw/a").text(), "abc");
}
