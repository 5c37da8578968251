//! The Python package, with the command in it. maturin packs it.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::notices::{NOTICES_FILE, notices};
use crate::packages::PROGRAM_MANIFEST;
use crate::system::{Result, c_compiler, run, triple};

fn maturin(target: &Path, command: &str, out: &Path) -> Command {
    let mut maturin = Command::new("maturin");
    maturin.args([command, "--out"]).arg(out).env("CARGO_TARGET_DIR", target.join("python"));
    maturin
}

/// For a `processor`, one that every Linux with glibc 2.17 takes. Without, a quick one for this machine.
pub(crate) fn wheel(target: &Path, out: &Path, binary: &Path, processor: Option<&str>) -> Result<()> {
    let work = out.join("wheel");
    let mut build = maturin(target, "build", &work);
    match processor {
        Some(processor) => {
            build.args([
                "--release",
                "--zig",
                "--compatibility",
                "manylinux2014",
                "--target",
                &triple(processor),
            ]);
            // zig would link an unwinder of its own. Python ends daemon threads with that of the system, and the two together crash.
            let unwinder = run(Command::new(c_compiler(processor)).arg("-print-file-name=libgcc_s.so.1"))?;
            build.args(["--", "-C", &format!("link-arg={}", unwinder.trim())])
        }
        None => build.args(["--compatibility", "linux"]),
    };
    run(&mut build)?;
    let manifests = [PROGRAM_MANIFEST, "crates/lsfs-python/Cargo.toml"];
    fs::write(work.join(NOTICES_FILE), notices(&manifests, processor.unwrap_or(std::env::consts::ARCH))?)?;
    // The command takes the place of python/wheel/scripts/lsfs.
    const REPACK: &str = r#"wheel unpack ./*.whl && cp "$0" lsfs-*/*.data/scripts/lsfs &&
        cp "$1" lsfs-*/*.dist-info/licenses/ && wheel pack -d .. lsfs-*/"#;
    run(Command::new("sh").args(["-c", REPACK]).arg(binary).arg(NOTICES_FILE).current_dir(&work))?;
    Ok(fs::remove_dir_all(work)?)
}

/// It builds the library, and not the command.
pub(crate) fn source(target: &Path, out: &Path) -> Result<()> {
    run(&mut maturin(target, "sdist", out)).map(drop)
}

/// Whether maturin finds the linker for old versions of glibc.
pub(crate) fn has_zig() -> bool {
    let works = |program, arguments: &[&str]| {
        Command::new(program).args(arguments).output().is_ok_and(|output| output.status.success())
    };
    works("zig", &["version"]) || works("python3", &["-m", "ziglang", "version"])
}
