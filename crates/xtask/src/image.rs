//! A container image of one static binary, as an archive that is both an OCI layout and what `docker save` writes.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::system::{Result, VERSION, run};

const USER: u32 = 65532;
/// The public authorities in Debian's `ca-certificates`, for buckets and webhooks. The machine's own bundle may also have private ones.
pub(crate) const CERTIFICATES: &str = "/usr/share/ca-certificates/mozilla";
/// As in the last stage of deploy/Dockerfile.
const SETTINGS: &str = r#""Volumes":{"/data":{}},"ExposedPorts":{"8400/tcp":{},"8401/tcp":{}},
"Healthcheck":{"Test":["CMD","/lsfs","status","--ready"]},"Entrypoint":["/lsfs"],
"Cmd":["up","--data-dir","/data","--bind-addr","0.0.0.0:8401","--insecure"]"#;

/// A file of the image, which its digest names.
struct Blob {
    sha256: String,
    size: u64,
}

impl Blob {
    /// Moves a file into a layout.
    fn add(layout: &Path, file: &Path) -> Result<Blob> {
        let blob = Blob { sha256: sha256_of(file)?, size: fs::metadata(file)?.len() };
        fs::rename(file, layout.join(blob.path()))?;
        Ok(blob)
    }

    fn add_json(layout: &Path, json: &str) -> Result<Blob> {
        let file = layout.join("new");
        fs::write(&file, json)?;
        Blob::add(layout, &file)
    }

    fn path(&self) -> String {
        format!("blobs/sha256/{}", self.sha256)
    }

    /// The members of its descriptor.
    fn describe(&self, kind: &str) -> String {
        let Blob { sha256, size } = self;
        format!(r#""mediaType":"application/vnd.oci.image.{kind}","digest":"sha256:{sha256}","size":{size}"#)
    }
}

fn sha256_of(file: &Path) -> Result<String> {
    Ok(run(Command::new("sha256sum").arg(file))?.split(' ').next().unwrap_or_default().to_string())
}

/// The same files give the same archive.
fn tar(action: &str, archive: &Path, owner: u32, dir: &Path, names: &[&str]) -> Result<()> {
    let mut tar = Command::new("tar");
    tar.args(["--sort=name", "--mtime=@0", "--numeric-owner", "--mode=u=rwX,go=rX"]);
    tar.args([format!("--owner={owner}"), format!("--group={owner}")]);
    run(tar.arg(action).arg(archive).args(names).current_dir(dir)).map(drop)
}

/// Writes the image `lsfs:VERSION` to `archive`, by way of the new folder `work`. `architecture` is `amd64` or `arm64`.
pub(crate) fn write_image(
    binary: &Path,
    licences: &[PathBuf],
    architecture: &str,
    work: &Path,
    archive: &Path,
) -> Result<()> {
    let (root, layout, layer) = (work.join("root"), work.join("layout"), work.join("layer"));
    for dir in
        [root.join("data"), root.join("etc/ssl/certs"), root.join("licenses"), layout.join("blobs/sha256")]
    {
        fs::create_dir_all(dir)?;
    }
    fs::copy(binary, root.join("lsfs"))?;
    fs::set_permissions(root.join("lsfs"), Permissions::from_mode(0o755))?;
    let mut authorities =
        fs::read_dir(CERTIFICATES)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    authorities.sort();
    let bundle =
        authorities.iter().map(|path| Ok(fs::read_to_string(path)? + "\n")).collect::<Result<String>>()?;
    fs::write(root.join("etc/ssl/certs/ca-certificates.crt"), bundle)?;
    for file in licences {
        fs::copy(file, root.join("licenses").join(file.file_name().ok_or("a licence needs a name")?))?;
    }
    tar("-cf", &layer, 0, &root, &["etc", "licenses", "lsfs"])?;
    tar("-rf", &layer, USER, &root, &["data"])?;
    let diff_id = sha256_of(&layer)?;
    run(Command::new("gzip").arg("-n").arg(&layer))?;
    let layer = Blob::add(&layout, &layer.with_extension("gz"))?;

    let platform = format!(r#""architecture":"{architecture}","os":"linux""#);
    let config = format!(
        r#"{{{platform},"config":{{"User":"{USER}:{USER}",{SETTINGS}}},"rootfs":{{"type":"layers","diff_ids":["sha256:{diff_id}"]}}}}"#
    );
    let config = Blob::add_json(&layout, &config)?;
    let manifest = format!(
        r#"{{"schemaVersion":2,"mediaType":"application/vnd.oci.image.manifest.v1+json","config":{{{}}},"layers":[{{{}}}]}}"#,
        config.describe("config.v1+json"),
        layer.describe("layer.v1.tar+gzip")
    );
    let manifest = Blob::add_json(&layout, &manifest)?.describe("manifest.v1+json");
    let name = format!(r#""org.opencontainers.image.ref.name":"lsfs:{VERSION}""#);
    let index = format!(
        r#"{{"schemaVersion":2,"manifests":[{{{manifest},"platform":{{{platform}}},"annotations":{{{name}}}}}]}}"#
    );
    let for_docker = format!(
        r#"[{{"Config":"{}","RepoTags":["lsfs:{VERSION}"],"Layers":["{}"]}}]"#,
        config.path(),
        layer.path()
    );
    fs::write(layout.join("index.json"), index)?;
    fs::write(layout.join("manifest.json"), for_docker)?;
    fs::write(layout.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#)?;
    tar("-cf", archive, 0, &layout, &["blobs", "index.json", "manifest.json", "oci-layout"])
}
