//! `cargo xtask dist`: all packages, a bill of materials and checksums, in `target/packages`. docs/install.md says what each holds.
//!
//! The system's own tools pack them. What cannot be made here is named, with what it needs.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use crate::image::CERTIFICATES;
use crate::packages::Packer;
use crate::system::{Result, c_compiler, enter_workspace, has, run, triple};
use crate::wheels;

/// As Rust calls them, and as Debian and container images do.
const PROCESSORS: [(&str, &str); 2] = [("x86_64", "amd64"), ("aarch64", "arm64")];

pub(crate) fn dist(given: Option<&Path>) -> Result<()> {
    let given = given.map(std::path::absolute).transpose()?;
    let target = enter_workspace()?;
    // Those of a given binary must not take the place of a release.
    let out = target.join(if given.is_some() { "trial-packages" } else { "packages" });
    // First, since it also writes the man pages and the completions of all.
    let own = given.clone().map_or_else(|| build(&target, env::consts::ARCH), Ok)?;
    if out.exists() {
        fs::remove_dir_all(&out)?;
    }
    let mut left_out = Vec::new();
    for (processor, in_debian) in PROCESSORS {
        let binary = match lacks(processor) {
            _ if processor == env::consts::ARCH => own.clone(),
            _ if given.is_some() => continue,
            Some(reason) => {
                left_out.push(format!("{in_debian}: {reason}"));
                continue;
            }
            None => build(&target, processor)?,
        };
        let packer = Packer::new(&out, &own, &binary, processor)?;
        packer.archive()?;
        match Path::new(CERTIFICATES).exists() {
            true => packer.image(in_debian)?,
            false => left_out.push(format!("the image for {in_debian}: it needs {CERTIFICATES}")),
        }
        match has("dpkg-deb") {
            true => packer.debian(in_debian)?,
            false => left_out.push(format!("the Debian package for {in_debian}: it needs dpkg-deb")),
        }
        match has("rpmbuild") {
            true => packer.rpm()?,
            false => left_out.push(format!("the RPM package for {processor}: it needs rpmbuild")),
        }
        match has("maturin") && has("wheel") && (given.is_some() || wheels::has_zig()) {
            true => wheels::wheel(&target, &out, &binary, given.is_none().then_some(processor))?,
            false => left_out
                .push(format!("the wheel for {processor}: it needs `pip install 'maturin[zig]' wheel`")),
        }
        packer.finish()?;
    }
    if has("maturin") {
        wheels::source(&target, &out)?;
    }
    let mut names = fs::read_dir(&out)?.map(|entry| Ok(entry?.file_name())).collect::<Result<Vec<_>>>()?;
    names.sort();
    fs::write(out.join("SHA256SUMS"), run(Command::new("sha256sum").args(&names).current_dir(&out))?)?;
    names.iter().for_each(|name| eprintln!("made      {}", out.join(name).display()));
    left_out.iter().for_each(|what| eprintln!("left out  {what}"));
    Ok(())
}

/// What keeps this machine from building for another processor.
fn lacks(processor: &str) -> Option<String> {
    let (triple, compiler) = (triple(processor), c_compiler(processor));
    let library = run(Command::new("rustc").args(["--print", "target-libdir", "--target", &triple]));
    match library.is_ok_and(|dir| Path::new(dir.trim()).exists()) {
        false => Some(format!("it needs `rustup target add {triple}`, and {compiler}")),
        true => (!has(&compiler)).then(|| format!("it needs {compiler}")),
    }
}

/// Builds a static binary. It needs glibc 2.36, which looks up hosts without loading anything, and reads packed relocations.
fn build(target: &Path, processor: &str) -> Result<PathBuf> {
    let (triple, mut cargo) = (triple(processor), Command::new(env!("CARGO")));
    cargo.args([
        "rustc",
        "--locked",
        "--profile",
        "dist",
        "--package",
        "lsfs-cli",
        "--bin",
        "lsfs",
        "--target",
        &triple,
    ]);
    cargo.args(["--", "-C", "link-arg=-Wl,-z,pack-relative-relocs"]);
    if processor != env::consts::ARCH {
        let variable = format!("CARGO_TARGET_{}_LINKER", triple.to_uppercase().replace('-', "_"));
        cargo.env(variable, c_compiler(processor));
    }
    // In a static binary, `getrandom` does not find the system call by itself, and would need /dev/urandom.
    run(cargo.env("RUSTFLAGS", r#"-C target-feature=+crt-static --cfg getrandom_backend="linux_getrandom""#))?;
    Ok(target.join(triple).join("dist/lsfs"))
}
