//! The bill of materials: all crates and C libraries in a binary, in the format CycloneDX.

use std::collections::BTreeSet;
use std::process::Command;

use crate::system::{Result, VERSION, c_compiler, run, triple};

/// The crates that bundle a C library, with its name and licence. Their versions end in `+` and the library's version.
const BUNDLED: [(&str, &str, &str); 2] =
    [("tikv-jemalloc-sys", "jemalloc", "BSD-2-Clause"), ("zstd-sys", "zstd", "BSD-3-Clause")];

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Component {
    pub(crate) name: String,
    pub(crate) version: String,
    /// An SPDX expression.
    pub(crate) licence: String,
    pub(crate) origin: Origin,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Origin {
    Repository,
    Registry,
    CLibrary,
}

/// What the static build of the package with this manifest contains.
pub(crate) fn components(manifest: &str, processor: &str) -> Result<BTreeSet<Component>> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--locked", "--manifest-path", manifest, "--target", &triple(processor)]);
    let tree =
        run(cargo.args(["--edges", "normal,no-proc-macro", "--prefix", "none", "--format", "{l}|{p}"]))?;
    let mut components = BTreeSet::from([glibc(processor)?]);
    for line in tree.lines() {
        let component = Component::parse(line).ok_or_else(|| format!("cargo tree has printed {line:?}"))?;
        components.extend(component.bundled_library());
        components.insert(component);
    }
    Ok(components)
}

fn glibc(processor: &str) -> Result<Component> {
    let mut compiler = Command::new(c_compiler(processor));
    let macros = run(compiler.args(["-E", "-dM", "-include", "features.h", "-xc", "/dev/null"]))?;
    let value = |name: &str| {
        let value = macros.lines().find_map(|line| line.strip_prefix(&format!("#define {name} ")));
        value.ok_or("the C library is not glibc")
    };
    Ok(Component {
        name: "glibc".into(),
        version: format!("{}.{}", value("__GLIBC__")?, value("__GLIBC_MINOR__")?),
        licence: "LGPL-2.1-or-later".into(),
        origin: Origin::CLibrary,
    })
}

pub(crate) fn bill(components: &BTreeSet<Component>) -> String {
    let components = Vec::from_iter(components.iter().map(Component::json)).join(",\n");
    let own =
        format!(r#"{{"component": {{"type": "application", "name": "lsfs", "version": "{VERSION}"}}}}"#);
    format!(
        "{{\"bomFormat\": \"CycloneDX\", \"specVersion\": \"1.5\", \"version\": 1, \"metadata\": {own}, \"components\": [\n{components}\n]}}\n"
    )
}

impl Component {
    fn parse(line: &str) -> Option<Component> {
        let (licence, package) = line.split_once('|')?;
        let mut words = package.split(' ');
        let (name, version) = (words.next()?.into(), words.next()?.strip_prefix('v')?.into());
        let is_own = words.next().is_some_and(|place| place.starts_with("(/"));
        // Old manifests write a slash.
        let licence = licence.split('/').map(str::trim).collect::<Vec<_>>().join(" OR ");
        Some(Component {
            name,
            version,
            licence,
            origin: if is_own { Origin::Repository } else { Origin::Registry },
        })
    }

    fn bundled_library(&self) -> Option<Component> {
        let &(_, name, licence) = BUNDLED.iter().find(|(bundler, ..)| *bundler == self.name)?;
        let (_, version) = self.version.split_once('+').expect("the crate names the version of its library");
        let version = version.trim_start_matches(name).trim_start_matches('.').into();
        Some(Component { name: name.into(), version, licence: licence.into(), origin: Origin::CLibrary })
    }

    /// None of these words can hold what JSON would have to escape.
    fn json(&self) -> String {
        let Component { name, version, licence, origin } = self;
        let url = |kind| format!(r#", "purl": "pkg:{kind}/{name}@{}""#, version.replace('+', "%2B"));
        let url = match origin {
            Origin::Repository => String::new(),
            Origin::Registry => url("cargo"),
            Origin::CLibrary => url("generic"),
        };
        format!(
            r#"  {{"type": "library", "name": "{name}", "version": "{version}"{url}, "licenses": [{{"expression": "{licence}"}}]}}"#
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Component {
        Component::parse(line).unwrap()
    }

    #[test]
    fn a_crate_is_named_once_and_without_a_path() {
        assert_eq!(parse("MIT/Apache-2.0|a v1.0.0+b (*)"), parse("MIT OR Apache-2.0|a v1.0.0+b"));
        assert!(parse("MIT|a v1.0.0+b").json().contains("pkg:cargo/a@1.0.0%2Bb"));
        assert!(!parse("MIT|kvs v0.1.0 (/src/kvs)").json().contains('/'));
    }

    #[test]
    fn a_bundled_library_has_its_own_version_and_licence() {
        let library = |line| parse(line).bundled_library().unwrap().json();
        let jemalloc = library("MIT/Apache-2.0|tikv-jemalloc-sys v0.8.0+5.4.0");
        assert!(jemalloc.contains("pkg:generic/jemalloc@5.4.0") && jemalloc.contains("BSD-2-Clause"));
        assert!(library("BSD-3-Clause|zstd-sys v2.1.2+zstd.1.5.7").contains("pkg:generic/zstd@1.5.7"));
    }
}
