//! boto3, pyarrow and fsspec's s3fs, unmodified. moto is a store that can have every key.

use std::fs;

use lsfs_proof::python;

use crate::store::Line;
use crate::support::{Place, Running, body};

/// Runs a function of the script, and returns what it prints.
#[track_caller]
fn call(place: &Place, arguments: &str) -> String {
    let (python, script) =
        (python().unwrap(), concat!(env!("CARGO_MANIFEST_DIR"), "/tests/foreign/clients.py"));
    let python = python.display();
    place.ok(&format!("'{python}' '{script}' {arguments}"))
}

/// A store with the same files in the namespace `my_data` and the bucket `raw`.
fn start_moto() -> Option<(Place, Line, Running)> {
    let (place, script) = (Place::new(), concat!(env!("CARGO_MANIFEST_DIR"), "/tests/foreign/clients.py"));
    let moto = place.start_command(place.command(python()?).args([script, "store"]));
    let line = Line::to(moto.address().parse().unwrap());
    let place = place.with_store(&line);
    (0..30)
        .for_each(|number| place.write(&format!("in/{}/{number}", number % 4), body(number, number * 1000)));
    place.write("in/large +ü&.bin", body(1, 20 << 20));
    call(&place, &format!("fill {}", line.url));
    place.ok("seekfs publish in --ns my_data");
    Some((place, line, moto))
}

#[test]
#[ignore = "interop"]
fn three_clients_read_a_namespace_and_a_bucket() {
    let Some((place, store, _moto)) = start_moto() else { return };
    let server = place.serve("--api-objects raw,odd --api-objects-write true --cache-head-ttl 1h");
    let url = format!("http://{}", server.address());
    for bucket in ["my_data", "raw"] {
        store.take_bytes();
        call(&place, &format!("column {url} {bucket}"));
        let (fetched, size) =
            (store.take_bytes(), fs::metadata(place.path("in/table.parquet")).unwrap().len());
        assert!(fetched > 0 && fetched < size / 4, "{fetched} of {size} bytes");
        call(&place, &format!("column {url} {bucket}"));
        assert_eq!(store.take_bytes(), 0);
    }
    call(&place, &format!("read {url} my_data my_data.v1 raw"));
    call(&place, &format!("odd_keys {url}"));
    call(&place, &format!("write {url} {}", store.url));
    assert_eq!(server.log(), "");

    let tokens = "--api-tokens {my_data='its-secret','*'='for-others'}";
    let server = place.serve(&format!("--api-objects raw --api-objects-write true {tokens}"));
    call(&place, &format!("signatures http://{}", server.address()));
}
