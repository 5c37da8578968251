//! The bill of materials: all crates in the binary, in the format CycloneDX.

use std::collections::BTreeSet;
use std::process::Command;

use crate::packages::VERSION;
use crate::system::{Result, run};

pub(crate) fn of(triple: &str) -> Result<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args([
        "tree",
        "--locked",
        "--package",
        "lsfs-cli",
        "--target",
        triple,
        "--edges",
        "normal,no-proc-macro",
    ]);
    let tree = run(cargo.args(["--prefix", "none", "--format", "{l}|{p}"]))?;
    let components =
        tree.lines().map(|line| component(line).ok_or_else(|| format!("cargo tree has printed {line:?}")));
    let components = Vec::from_iter(components.collect::<std::result::Result<BTreeSet<_>, _>>()?).join(",\n");
    let own =
        format!(r#"{{"component": {{"type": "application", "name": "lsfs", "version": "{VERSION}"}}}}"#);
    Ok(format!(
        "{{\"bomFormat\": \"CycloneDX\", \"specVersion\": \"1.5\", \"version\": 1, \"metadata\": {own}, \"components\": [\n{components}\n]}}\n"
    ))
}

/// None of these words can hold what JSON would have to escape.
fn component(line: &str) -> Option<String> {
    let (licence, package) = line.split_once('|')?;
    let mut words = package.split(' ');
    let (name, version) = (words.next()?, words.next()?.strip_prefix('v')?);
    let is_own = words.next().is_some_and(|place| place.starts_with("(/"));
    let url = if is_own {
        String::new()
    } else {
        format!(r#", "purl": "pkg:cargo/{name}@{}""#, version.replace('+', "%2B"))
    };
    // Old manifests write a slash.
    let licence = licence.split('/').map(str::trim).collect::<Vec<_>>().join(" OR ");
    Some(format!(
        r#"  {{"type": "library", "name": "{name}", "version": "{version}"{url}, "licenses": [{{"expression": "{licence}"}}]}}"#
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crate_is_named_once_and_without_a_path() {
        assert_eq!(component("MIT/Apache-2.0|a v1.0.0+b (*)"), component("MIT OR Apache-2.0|a v1.0.0+b"));
        assert!(component("MIT|a v1.0.0+b").unwrap().contains("pkg:cargo/a@1.0.0%2Bb"));
        assert!(!component("MIT|kvs v0.1.0 (/src/kvs)").unwrap().contains('/'));
    }
}
