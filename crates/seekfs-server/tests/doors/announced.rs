//! The S3 door and files that clients hear of before the cached HEAD expires, as from a catalog.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use axum::http::Extensions;
use seekfs::store::Directory;
use seekfs::{Options, SeekFs};
use seekfs_server::s3::{Buckets, Gate, router};

use crate::support::Place;

struct Catalog;

impl Gate for Catalog {
    fn checks_signatures(&self) -> bool {
        false
    }

    fn secret(&self, _: &str) -> Option<String> {
        None
    }

    fn advice(&self) -> &'static str {
        ""
    }

    fn admit(&self, _: &Extensions, _: Option<&str>, _: Option<&str>) -> Result<(), String> {
        Ok(())
    }

    fn announces_files(&self, namespace: &str) -> bool {
        namespace == "tables"
    }
}

#[test]
fn an_announced_file_is_found_although_head_is_cached() {
    let place = Place::new();
    place.write("in/0", "0");
    place.ok("seekfs publish in --ns tables; seekfs publish in --ns other");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let address = runtime.block_on(async {
        let options = Options { head_ttl: Duration::from_secs(3600), ..Options::default() };
        let fs = SeekFs::new(Arc::new(Directory::new(place.path("store"))), &options);
        let buckets = Buckets { fs, objects: BTreeMap::new(), is_writable: false, of_namespaces: None };
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(axum::serve(listener, router(buckets, Arc::new(Catalog))).into_future());
        address
    });
    let status = |request: &str| {
        let (mut stream, mut answer) = (TcpStream::connect(address).unwrap(), String::new());
        write!(stream, "{request} HTTP/1.0\r\nHost: {address}\r\n\r\n").unwrap();
        stream.read_to_string(&mut answer).unwrap();
        answer[9..12].parse::<u16>().unwrap()
    };
    assert_eq!([status("GET /tables/0"), status("GET /other/0")], [200, 200]);
    for (number, method) in (1..).zip(["GET", "HEAD", "GET"]) {
        let request = format!("{method} /tables/{number}");
        assert_eq!(status(&request), 404);
        place.write(&format!("in/{number}"), "new");
        place.ok("seekfs publish in --ns tables; seekfs publish in --ns other");
        std::thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| assert_eq!(status(&request), 200));
            }
        });
    }
    for request in ["GET /other/1", "GET /tables.v1/1", "GET /tables/1?versionId=1"] {
        assert_eq!(status(request), 404, "{request}");
    }
}
