//! boto3, pyarrow and fsspec's s3fs, unmodified. They are installed into a folder below `target`; where that is impossible, the tests
//! say so and end.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use crate::store::Line;
use crate::support::{Place, Running, body, skip};

/// moto is a store that can have every key.
const PACKAGES: &str = "flask flask-cors moto==5.* py-partiql-parser pyarrow pyyaml";

fn python() -> Option<&'static Path> {
    static PYTHON: OnceLock<Option<PathBuf>> = OnceLock::new();
    let install = || {
        let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("python-s3");
        let (python, done) = (dir.join("bin/python"), dir.join("installed"));
        let run = |command: &mut Command| command.output().ok().filter(|output| output.status.success());
        if fs::read_to_string(&done).ok().as_deref() != Some(PACKAGES) {
            run(Command::new("python3").args(["-m", "venv"]).arg(&dir))?;
            let pip = |packages: &str| {
                run(Command::new(&python).args(["-m", "pip", "install", "--quiet"]).args(packages.split(' ')))
            };
            // s3fs wants one version of botocore, and pip would try hundreds of boto3 to find its own.
            pip("s3fs>=2025.5")?;
            let version =
                run(Command::new(&python).args(["-c", "import botocore; print(botocore.__version__)"]))?;
            pip(&format!("boto3=={} {PACKAGES}", String::from_utf8_lossy(&version.stdout).trim()))?;
            fs::write(done, PACKAGES).unwrap();
        }
        Some(python)
    };
    let python = PYTHON.get_or_init(install).as_deref();
    if python.is_none() {
        skip(&format!(
            "Python's packages could not be installed: python3 -m venv, pip install s3fs boto3 {PACKAGES}"
        ));
    }
    python
}

/// Runs a function of the script, and returns what it prints.
#[track_caller]
fn call(place: &Place, arguments: &str) -> String {
    let (python, script) =
        (python().unwrap().display(), concat!(env!("CARGO_MANIFEST_DIR"), "/tests/foreign/clients.py"));
    place.ok(&format!("AWS_EC2_METADATA_DISABLED=true AWS_REQUEST_CHECKSUM_CALCULATION=when_required '{python}' '{script}' {arguments}"))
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
