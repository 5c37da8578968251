//! Installs the programs that the interop tests need: Debian's on the machine, and the clients in a folder of their own.
//!
//! Python, Go, Java, Maven and Node.js must be there: Debian's are too old.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::system::{Result, enter_workspace, run, show};

/// Debian's packages, each with a command that succeeds if it is not needed.
const DEBIAN: [(&str, &str); 16] = [
    ("attr", "command -v getfattr"),
    ("bsdutils", "command -v script"),
    (
        "chromium",
        r#"command -v "${CHROMIUM:-chromium}" || command -v chromium-browser || command -v google-chrome"#,
    ),
    ("curl", "command -v curl"),
    ("fuse3", "command -v fusermount3"),
    ("git", "command -v git"),
    ("iproute2", "command -v ip"),
    ("jq", "command -v jq"),
    ("kcat", "command -v kcat"),
    ("mmdebstrap", "command -v mmdebstrap"),
    ("openssl", "command -v openssl"),
    ("postgresql", "ls /usr/lib/postgresql/*/bin/initdb"),
    ("procps", "command -v pgrep"),
    ("rsync", "command -v rsync"),
    ("strace", "command -v strace"),
    ("util-linux", "command -v unshare"),
];

/// Those that only the heavy tests need.
const DEBIAN_HEAVY: [&str; 3] = ["chromium", "mmdebstrap", "postgresql"];

const S3FS: &str = "s3fs>=2025.5";
/// All but [`S3FS`] and boto3.
const PYTHON: &str = "confluent-kafka[avro,json,protobuf]==2.* duckdb flask flask-cors grpcio-tools==1.* grpcio==1.* kafka-python==3.* moto==5.* \
                      pandas polars prometheus-client==0.* py-partiql-parser pyarrow pyiceberg pyyaml";
/// It wants another botocore than [`S3FS`].
const AWS: &str = "awscli==1.*";
/// Debian has no MinIO and no DuckDB, which would download its extension for S3.
const CONDA_FORGE: &str = "duckdb-cli=1.5.1 duckdb-extension-httpfs=1.5.1 minio-server rclone";
const POMS: [(&str, &str); 4] = [
    ("avro", "crates/proglog-schema/tests/schemas/pom.xml"),
    ("java", "crates/proglog/tests/foreign/pom.xml"),
    ("kafka", "bench/kafka/pom.xml"),
    ("mirror-maker", "crates/lsfs-cli/tests/cli/mirror-maker.pom.xml"),
];
const DEBEZIUM_POM: &str = "crates/lsfs-cli/tests/cli/debezium/pom.xml";
const NPM: &str = "@kafkajs/confluent-schema-registry@4 kafkajs@2";
const GO_MODULE: &str = "crates/proglog/tests/kafka/programs/go";

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Toolset {
    /// For `cargo xtask test interop --core`.
    Core,
    All,
}

pub(crate) fn install(toolset: Toolset) -> Result<()> {
    let dir = enter_workspace()?.join("tools");
    install_from_debian(toolset)?;
    fill_once(&dir.join("python"), &format!("{S3FS} {PYTHON}"), install_python_clients)?;
    fill_once(&dir.join("aws"), AWS, |venv| {
        show(Command::new("python3").args(["-m", "venv"]).arg(venv))?;
        show(Command::new(venv.join("bin/pip")).args([
            "install",
            "--quiet",
            "--disable-pip-version-check",
            AWS,
        ]))
    })?;
    // Without it, the tests look for these programs in PATH.
    if run(Command::new("micromamba").arg("--version")).is_ok() {
        fill_once(&dir.join("conda"), CONDA_FORGE, |prefix| {
            let create = ["create", "--quiet", "--yes", "--channel", "conda-forge", "--prefix"];
            show(Command::new("micromamba").args(create).arg(prefix).args(CONDA_FORGE.split(' ')))
        })?;
    }
    for (folder, pom) in POMS {
        install_jars(&dir.join(folder), pom)?;
    }
    fill_once(&dir.join("node"), NPM, |prefix| {
        show(
            Command::new("npm")
                .args(["install", "--loglevel=error", "--no-audit", "--ignore-scripts", "--prefix"])
                .arg(prefix)
                .args(NPM.split(' ')),
        )
    })?;
    if toolset == Toolset::Core {
        return Ok(());
    }
    install_jars(&dir.join("debezium"), DEBEZIUM_POM)?;
    // Go knows itself what has changed.
    show(
        Command::new("go")
            .args(["build", "-C", GO_MODULE, "-buildvcs=false", "-o"])
            .arg(dir.join("go/clients")),
    )?;
    let mut franz = Command::new("go");
    franz.args(["test", "-C", GO_MODULE, "-c", "-o"]).arg(dir.join("go/franz-tests"));
    show(franz.arg("github.com/twmb/franz-go/pkg/kgo"))
}

fn install_jars(dir: &Path, pom: &str) -> Result<()> {
    fill_once(dir, &fs::read_to_string(pom)?, |jars| {
        let into = format!("-DoutputDirectory={}", jars.display());
        show(Command::new("mvn").args(["-q", "-B", "-f", pom, "dependency:copy-dependencies", &into]))
    })
}

fn succeeds(check: &str) -> bool {
    let line = format!("PATH=$PATH:/usr/sbin:/sbin; {check}");
    Command::new("sh").args(["-c", &line]).output().is_ok_and(|output| output.status.success())
}

fn install_from_debian(toolset: Toolset) -> Result<()> {
    let wanted = DEBIAN.iter().filter(|(name, _)| toolset == Toolset::All || !DEBIAN_HEAVY.contains(name));
    let missing: Vec<&str> = wanted.filter(|(_, check)| !succeeds(check)).map(|(name, _)| *name).collect();
    if missing.is_empty() {
        return Ok(());
    }
    apt_install(&missing.join(" "))
}

pub(crate) fn apt_install(missing: &str) -> Result<()> {
    if !succeeds("command -v apt-get") {
        return Err(
            format!("there is no apt-get; install what Debian calls {missing}, and run this again").into()
        );
    }
    eprintln!("installing {missing}");
    let sudo = if succeeds(r#"test "$(id -u)" = 0"#) { "" } else { "sudo" };
    let apt = format!("{sudo} env DEBIAN_FRONTEND=noninteractive apt-get -qq -o DPkg::Lock::Timeout=300");
    let line = format!("{apt} update; {apt} install -y --no-install-recommends {missing}");
    run(Command::new("sh").args(["-c", &line])).map(drop)
}

fn install_python_clients(venv: &Path) -> Result<()> {
    show(Command::new("python3").args(["-m", "venv"]).arg(venv))?;
    let python = || Command::new(venv.join("bin/python"));
    let pip = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check"];
    // s3fs wants one version of botocore, and pip would try hundreds of boto3 to find its own.
    show(python().args(pip).arg(S3FS))?;
    let version = run(python().args(["-c", "import botocore; print(botocore.__version__)"]))?;
    show(python().args(pip).arg(format!("boto3=={}", version.trim())).args(PYTHON.split(' ')))
}

/// Makes a directory anew, unless it was filled to the end for the same list of what is `wanted`.
fn fill_once(dir: &Path, wanted: &str, fill: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    let done = dir.join("installed");
    if fs::read_to_string(&done).is_ok_and(|installed| installed == wanted) {
        return Ok(());
    }
    eprintln!("installing {}", dir.display());
    if dir.exists() {
        fs::remove_dir_all(dir)?;
    }
    fill(dir)?;
    Ok(fs::write(done, wanted)?)
}
