//! The copyright notices and licences that must accompany a binary, from the sources of its crates.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::materials::{Origin, components};
use crate::system::{Result, run, triple};

pub(crate) const NOTICES_FILE: &str = "THIRD-PARTY-NOTICES";
const HEADING: &str = "\
lsfs contains the components below, and Rust's standard library (MIT OR Apache-2.0). Their licence files follow the list.
The sources of the crates, and of the C libraries that they bundle, are on crates.io.
glibc is linked statically. Its sources and licence are at https://www.gnu.org/software/libc/.
To link lsfs with another glibc, build it from its sources.
";

/// The notices for the packages with these manifests. A text that several crates share is there once.
pub(crate) fn notices(manifests: &[&str], processor: &str) -> Result<String> {
    let (mut list, mut texts) = (BTreeSet::new(), BTreeMap::<String, BTreeSet<String>>::new());
    for manifest in manifests {
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(["metadata", "--locked", "--format-version", "1", "--manifest-path", manifest]);
        let metadata = run(cargo.args(["--filter-platform", &triple(processor)]))?;
        for component in components(manifest, processor)? {
            let id = format!("{}@{}", component.name, component.version);
            if component.origin != Origin::Repository {
                list.insert(format!("{id}: {}\n", component.licence));
            }
            if component.origin == Origin::Registry {
                let dir = source_dir(&metadata, &id).ok_or_else(|| format!("cargo metadata lacks {id}"))?;
                for file in licence_files(dir)? {
                    let text = String::from_utf8_lossy(&fs::read(&file)?).trim().to_string();
                    texts
                        .entry(text)
                        .or_default()
                        .insert(format!("{id}: {}\n", file.strip_prefix(dir)?.display()));
                }
            }
        }
    }
    let mut notices = format!("{HEADING}\n{}", String::from_iter(list));
    for (text, files) in texts {
        write!(notices, "\n{}\n{}\n{text}\n", "=".repeat(80), String::from_iter(files))?;
    }
    Ok(notices)
}

/// In the JSON of `cargo metadata`, a package's id comes before its manifest.
fn source_dir<'a>(metadata: &'a str, id: &str) -> Option<&'a Path> {
    let (_, package) = metadata.split_once(&format!("#{id}\""))?;
    let (_, manifest) = package.split_once(r#""manifest_path":""#)?;
    Path::new(manifest.split_once('"')?.0).parent()
}

/// At any depth, since bundled code has licences of its own.
fn licence_files(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().to_lowercase();
        if entry.file_type()?.is_dir() {
            files.extend(licence_files(&entry.path())?);
        } else if ["copying", "copyright", "licence", "license", "notice"]
            .iter()
            .any(|start| name.starts_with(start))
        {
            files.push(entry.path());
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn the_program_has_the_notices_of_its_crates_and_c_libraries() {
        let manifest = concat!(env!("CARGO_MANIFEST_DIR"), "/../lsfs-cli/Cargo.toml");
        let notices = notices(&[manifest], std::env::consts::ARCH).unwrap();
        for part in [
            "\njemalloc@5.",
            "jemalloc/COPYING",
            "Jason Evans",
            "zstd/LICENSE",
            "\nglibc@2.",
            "Tokio Contributors",
        ] {
            assert!(notices.contains(part), "{part}");
        }
        assert!(!notices.contains("lsfs-io@") && !notices.contains("proptest@"));
    }
}
