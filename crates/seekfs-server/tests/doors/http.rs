//! The routes, asked as programs ask them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use object_store::ObjectStore;
use object_store::memory::InMemory;
use seekfs::publish::{Changes, Content, Publisher, UploadOptions};
use seekfs::{Namespace, Options, SeekFs};
use seekfs_server::http;
use seekfs_server::tokens::Tokens;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

const JSON: &str = "Content-Type: application/json\r\n";

fn body(seed: usize, length: usize) -> Vec<u8> {
    (0..length).map(|at| (seed * 31 + at / 7) as u8).collect()
}

struct Answer {
    status: u16,
    headers: HashMap<String, String>,
    body: Vec<u8>,
}

impl Answer {
    fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap()
    }
}

struct Running {
    address: std::net::SocketAddr,
    hash: String,
}

impl Running {
    /// Serves a namespace with a few files.
    async fn start() -> Running {
        Running::start_with(Tokens::default()).await
    }

    async fn start_with(tokens: Tokens) -> Running {
        let store: Arc<dyn ObjectStore> = Arc::new(InMemory::new());
        let namespace = Namespace::new(Arc::clone(&store), "ns").unwrap();
        let publisher = Publisher::new(namespace, Duration::ZERO).await.unwrap();
        let (mut changes, mut hash) = (Changes::default(), String::new());
        for (path, length) in [("a/large", 300_000), ("a/small", 10), ("b", 0), ("c d", 5)] {
            let content = Content::Bytes(body(length, length).into());
            let file = publisher.upload(path, content, None, &UploadOptions::default()).await.unwrap();
            if path == "a/large" {
                hash = file.hash.to_string();
            }
            changes.put(file);
        }
        let version = publisher.publish(changes, None).await.unwrap();
        publisher.namespace().pin("good", Some(version)).await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let fs = SeekFs::new(store, &Options::default());
        let router = http::router(fs.clone(), tokens.clone()).merge(http::state_router(fs.clone()));
        let router = http::with_console(router, axum::Router::new(), fs, tokens);
        tokio::spawn(async move { axum::serve(listener, router).await });
        Running { address, hash }
    }

    async fn ask(&self, method: &str, path: &str, headers: &str, body: &str) -> Answer {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        let length = body.len();
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: {length}\r\n{headers}\r\n{body}"
        );
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await.unwrap();
        let end = answer.windows(4).position(|four| four == b"\r\n\r\n").unwrap();
        let head = String::from_utf8(answer[..end].to_vec()).unwrap();
        let mut lines = head.split("\r\n");
        let status = lines.next().unwrap().split(' ').nth(1).unwrap().parse().unwrap();
        let header =
            |line: &str| line.split_once(": ").map(|(name, value)| (name.to_lowercase(), value.to_string()));
        let headers: HashMap<String, String> = lines.filter_map(header).collect();
        let mut body = answer[end + 4..].to_vec();
        if headers.get("transfer-encoding").is_some_and(|encoding| encoding == "chunked") {
            body = unchunk(&body);
        }
        Answer { status, headers, body }
    }

    async fn get(&self, path: &str) -> Answer {
        self.ask("GET", path, "", "").await
    }
}

fn unchunk(mut rest: &[u8]) -> Vec<u8> {
    let mut body = Vec::new();
    loop {
        let end = rest.windows(2).position(|two| two == b"\r\n").unwrap();
        let length = usize::from_str_radix(std::str::from_utf8(&rest[..end]).unwrap(), 16).unwrap();
        if length == 0 {
            return body;
        }
        body.extend_from_slice(&rest[end + 2..][..length]);
        rest = &rest[end + 2 + length + 2..];
    }
}

#[tokio::test]
async fn files_and_their_parts_are_served_as_http_wants_it() {
    let running = Running::start().await;
    let large = body(300_000, 300_000);
    let url = "/blob?ns=ns&path=a/large";
    let whole = running.get(url).await;
    assert_eq!((whole.status, whole.body == large), (200, true));
    let etag = whole.headers["etag"].clone();
    assert_eq!(etag, format!("\"{}\"", running.hash));
    assert_eq!(
        (whole.headers["content-length"].as_str(), whole.headers["x-seekfs-version"].as_str()),
        ("300000", "v-1")
    );
    let head = running.ask("HEAD", url, "", "").await;
    assert_eq!((head.status, head.body.len(), head.headers["content-length"].as_str()), (200, 0, "300000"));
    let head = running.ask("HEAD", url, "Range: bytes=0-9\r\n", "").await;
    assert_eq!((head.status, head.headers["content-length"].as_str()), (200, "300000"));
    let other = "\"other\"";
    for (query, headers, status, range) in [
        ("&off=5&len=10", String::new(), 206, 5..15),
        ("&off=299990", String::new(), 206, 299_990..300_000),
        ("&off=70000&len=999999999999", String::new(), 206, 70_000..300_000),
        ("&off=300000&len=1", String::new(), 416, 0..0),
        ("&off=18446744073709551615&len=5", String::new(), 416, 0..0),
        ("&off=-1", String::new(), 400, 0..0),
        ("", "Range: bytes=0-9\r\n".into(), 206, 0..10),
        ("", "Range: bytes=65530-65545\r\n".into(), 206, 65_530..65_546),
        ("", "Range: bytes=-5\r\n".into(), 206, 299_995..300_000),
        ("", "Range: bytes=300000-\r\n".into(), 416, 0..0),
        ("", "Range: lines=1-2\r\n".into(), 200, 0..300_000),
        ("", format!("Range: bytes=0-9\r\nIf-Range: {etag}\r\n"), 206, 0..10),
        ("", format!("Range: bytes=0-9\r\nIf-Range: {other}\r\n"), 200, 0..300_000),
        ("", format!("Range: bytes=0-9\r\nIf-Range: W/{etag}\r\n"), 200, 0..300_000),
        ("", format!("Range: bytes=0-9\r\nIf-Match: {other}\r\n"), 412, 0..0),
        ("", format!("Range: bytes=0-9\r\nIf-Match: {other}, {etag}\r\n"), 206, 0..10),
        ("&off=5&len=0", String::new(), 200, 0..0),
        ("", format!("If-None-Match: {other}, {etag}\r\n"), 304, 0..0),
        ("", format!("If-None-Match: {other}\r\n"), 200, 0..300_000),
    ] {
        let answer = running.ask("GET", &format!("{url}{query}"), &headers, "").await;
        assert_eq!(answer.status, status, "{query} {headers}");
        if (200..300).contains(&status) {
            assert!(answer.body == large[range.clone()], "{query} {headers}");
        }
        if status == 206 {
            let expected = format!("bytes {}-{}/300000", range.start, range.end - 1);
            assert_eq!(answer.headers["content-range"], expected);
        }
    }
    for (path, status, hint) in [
        ("/blob?ns=ns&path=../etc/passwd", 400, "no path of a file"),
        ("/blob?ns=a/b&path=a", 400, "cannot be the name of a namespace"),
        ("/blob?ns=ns&path=none", 404, "no file none in v-1 of ns"),
        ("/blob?ns=other&path=a", 404, "no namespace other"),
        ("/blob?ns=ns&path=b&v=9", 404, "no version v-9 of ns"),
        ("/blob?ns=ns&path=b&v=x", 404, "no version or pin x"),
        ("/blob?ns=ns&path=b&v=a/b", 400, "cannot be the name of a pin"),
        (&format!("{url}&hash={}", "0".repeat(64)), 409, "has the hash"),
        (&format!("{url}&hash=1"), 400, "64 hexadecimal digits"),
    ] {
        let answer = running.get(path).await;
        let said = String::from_utf8_lossy(&answer.body).into_owned();
        assert!(answer.status == status && said.contains(hint), "{path}: {} {said}", answer.status);
    }
    assert_eq!(running.get(&format!("{url}&hash={}", running.hash)).await.status, 200);
    assert_eq!(running.get("/blob?ns=ns&path=b").await.body, b"");
    assert_eq!(running.get("/blob?ns=ns&path=c%20d&v=good").await.body, body(5, 5));
    assert_eq!(running.get("/blob?ns=ns&path=c%20d").await.body, body(5, 5));
}

#[tokio::test]
async fn many_ranges_come_in_their_order_and_one_that_fails_fails_alone_in_frames() {
    let running = Running::start().await;
    let item = |path: &str, off: u64, len: u64| json!({"path": path, "off": off, "len": len});
    let good = json!([
        item("a/large", 100_000, 70_000),
        item("a/small", 2, 3),
        item("b", 0, 0),
        item("a/large", 0, 9)
    ]);
    let answer = running.ask("POST", "/readv?ns=ns", JSON, &good.to_string()).await;
    let (large, small) = (body(300_000, 300_000), body(10, 10));
    let expected = [&large[100_000..170_000], &small[2..5], &large[..9]].concat();
    assert!(answer.status == 200 && answer.body == expected);

    let mixed =
        json!([item("a/small", 0, 10), item("none", 0, 1), item("a/small", 5, 6), item("a/small", 0, 1)]);
    let answer = running.ask("POST", "/readv?ns=ns", JSON, &mixed.to_string()).await;
    assert_eq!(answer.status, 404);
    let answer = running.ask("POST", "/readv?ns=ns&framed", JSON, &mixed.to_string()).await;
    let (mut rest, mut found) = (&answer.body[..], Vec::new());
    while let Some((head, after)) = rest.split_first_chunk::<12>() {
        let number = |at: usize| u32::from_le_bytes(head[at..at + 4].try_into().unwrap());
        let (bytes, after) = after.split_at(number(4) as usize);
        found.push((number(0), bytes.to_vec()));
        rest = after;
    }
    assert_eq!(found.iter().map(|(status, _)| *status).collect::<Vec<_>>(), [200, 404, 416, 200]);
    assert_eq!((&found[0].1, &found[3].1[..]), (&small, &small[..1]));

    let many = json!(vec![item("b", 0, 0); 10_001]).to_string();
    for (text, status, hint) in [
        ("[{\"path\": \"a\"", 400, "line 1"),
        ("[{\"path\": \"a\", \"off\": 0, \"len\": 1, \"x\": 2}]", 400, "unknown field"),
        (&many, 413, "at most 10000"),
        (&json!([item("a/large", 0, 300_000_000)]).to_string(), 413, "at most"),
    ] {
        let answer = running.ask("POST", "/readv?ns=ns", JSON, text).await;
        let said = String::from_utf8_lossy(&answer.body).into_owned();
        assert!(answer.status == status && said.contains(hint), "{} {said}", answer.status);
    }
    // A guess must not be answered with the present version.
    assert_eq!(running.ask("GET", "/blob?ns=ns&path=b&at=v-9", "", "").await.status, 400);
}

#[tokio::test(start_paused = true)]
async fn half_a_body_is_not_waited_for_without_end() {
    let running = Running::start().await;
    let mut stream = TcpStream::connect(running.address).await.unwrap();
    stream.write_all(b"POST /readv?ns=ns HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\n[").await.unwrap();
    let mut answer = [0; 12];
    stream.read_exact(&mut answer).await.unwrap();
    assert_eq!(answer, *b"HTTP/1.1 408");
}

#[tokio::test]
async fn files_are_listed_in_pages_and_reads_are_counted() {
    let running = Running::start().await;
    let first = running.get("/list?ns=ns&limit=3").await.json();
    assert_eq!(
        (&first["version"], &first["files"][0]["path"], &first["next"]),
        (&json!(1), &json!("a/large"), &json!("b"))
    );
    let rest = running.get("/list?ns=ns&after=b").await.json();
    assert_eq!((rest["files"].as_array().unwrap().len(), &rest["files"][0]["size"]), (1, &json!(5)));
    assert!(rest.get("next").is_none());
    let below = running.get("/list?ns=ns&prefix=a/").await.json();
    assert_eq!(below["files"].as_array().unwrap().len(), 2);

    for _ in 0..3 {
        running.get("/blob?ns=ns&path=a/small").await;
    }
    let metrics = String::from_utf8(running.get("/metrics").await.body).unwrap();
    for line in ["seekfs_store_requests_total 1\n", "seekfs_misses_total 1\n", "seekfs_memory_hits_total 2\n"]
    {
        assert!(metrics.contains(line), "{metrics}");
    }
}

#[tokio::test]
async fn hints_are_fetched_before_they_are_read() {
    let running = Running::start().await;
    let hints = json!([{"path": "a/large"}, {"path": "none"}, {"path": "a/small", "off": 3, "len": 100}]);
    let answer = running.ask("POST", "/hints?ns=ns&priority=3&ttl=1h", JSON, &hints.to_string()).await;
    assert_eq!((answer.status, answer.json()), (202, json!({"bytes": 300_007, "missing": ["none"]})));
    let metric = async |name: &str| {
        let metrics = String::from_utf8(running.ask("GET", "/metrics", "", "").await.body).unwrap();
        let line = metrics.lines().find(|line| line.starts_with(&format!("seekfs_{name} "))).unwrap();
        line.split(' ').nth(1).unwrap().parse::<u64>().unwrap()
    };
    while metric("memory_bytes").await < 300_010 {
        tokio::task::yield_now().await;
    }
    let requests = metric("store_requests_total").await;
    let answer = running.ask("GET", "/blob?ns=ns&path=a/large", "", "").await;
    assert_eq!(answer.body, body(300_000, 300_000));
    assert_eq!(metric("store_requests_total").await, requests);
    let advice = running.ask("GET", "/advisor?ns=ns", "", "").await.json();
    assert_eq!(
        advice["hot"][0],
        json!({"path": "a/large", "reads": 1, "waited_ms": advice["hot"][0]["waited_ms"]})
    );
    for (query, status) in [("priority=x", 400), ("ttl=soon", 400), ("ttl=-1s", 400), ("v=9", 404)] {
        let answer = running.ask("POST", &format!("/hints?ns=ns&{query}"), JSON, "[]").await;
        assert_eq!(answer.status, status, "{query}");
    }
}

#[tokio::test]
async fn a_namespace_is_read_with_its_token() {
    let tokens =
        [("ns", "secret"), ("*", "master")].map(|(name, token)| (name.to_string(), token.to_string()));
    let running =
        Running::start_with(Tokens { by_name: tokens.into(), of_peers: Some("peers".into()) }).await;
    for (query, token, status) in [
        ("ns=ns", "Bearer secret", 200),
        ("ns=ns", "bearer secret", 200),
        ("ns=ns", "Bearer peers", 200),
        ("ns=ns", "Bearer master", 401),
        ("ns=ns", "Bearer ", 401),
        ("ns=ns", "Basic secret", 401),
        ("ns=other", "Bearer secret", 401),
        ("ns=other", "Bearer master", 404),
        ("ns=ns&ns=other", "Bearer secret", 401),
        ("n%73=other", "Bearer secret", 401),
        ("", "Bearer master", 401),
    ] {
        let header = format!("Authorization: {token}\r\n");
        let answer = running.ask("GET", &format!("/list?{query}"), &header, "").await;
        assert_eq!(answer.status, status, "{query} {token}");
    }
    assert_eq!(running.ask("GET", "/blob?ns=ns&path=b", "", "").await.status, 401);
    assert_eq!(running.ask("GET", "/readyz", "", "").await.status, 200);
}

#[tokio::test]
async fn the_console_shows_where_the_parts_of_files_lie_to_who_has_their_token() {
    let by_name = [("ns", "good"), ("other", "of-other")]
        .map(|(name, token)| (name.to_string(), token.to_string()))
        .into();
    let running = Running::start_with(Tokens { by_name, of_peers: None }).await;
    assert_eq!(running.ask("GET", "/", "Accept: text/html\r\n", "").await.status, 200);
    for path in ["/v1/parts", "/v1/files", "/v1/files/ns"] {
        assert_eq!(running.get(path).await.status, 401, "{path}");
    }
    let kept = running.ask("PUT", "/console/token", "Authorization: Bearer good\r\n", "").await;
    let cookie = format!("Cookie: {}\r\n", kept.headers["set-cookie"].split(';').next().unwrap());
    assert_eq!(running.ask("GET", "/blob?ns=ns&path=a/large&off=0&len=10", &cookie, "").await.body.len(), 10);
    let files = running.ask("GET", "/v1/files?namespaces=true", &cookie, "").await.json();
    let heat = files["reading"][0]["heat"].as_str().unwrap();
    assert!(
        heat.starts_with('m')
            && heat.ends_with('s')
            && files["read_bytes"] == 10
            && files["namespaces"] == json!(["ns"]),
        "{files}"
    );
    let listing = running.ask("GET", "/v1/files/ns?prefix=a/&versions=true", &cookie, "").await.json();
    assert_eq!(
        (listing["files"][1]["path"].as_str(), &listing["versions"]),
        (Some("a/small"), &json!([[1, ["good"]]]))
    );
    let other = "Authorization: Bearer of-other\r\n";
    let files = running.ask("GET", "/v1/files?namespaces=true", other, "").await.json();
    assert_eq!((&files["reading"], &files["namespaces"]), (&json!([]), &json!([])));
    assert_eq!(running.ask("GET", "/v1/files/ns", other, "").await.status, 403);
    let open = Running::start().await;
    assert_eq!(
        open.ask("GET", "/list?ns=ns", "User-Agent: Mozilla/5.0\r\n", "").await.status,
        403,
        "x is not its name"
    );
}
