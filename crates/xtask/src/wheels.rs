//! The Python package, with the command in it. maturin packs it.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::system::{Result, run, triple};

/// maturin puts what is in here into a wheel, and installers put its `scripts` on the path.
const DATA_DIR: &str = "lsfs._lsfs.data";

fn maturin(target: &Path, command: &str, out: &Path) -> Command {
    let mut maturin = Command::new("maturin");
    maturin.args([command, "--out"]).arg(out).env("CARGO_TARGET_DIR", target.join("python"));
    maturin
}

/// For a `processor`, one that every Linux with glibc 2.17 takes. Without, a quick one for this machine.
pub(crate) fn wheel(target: &Path, out: &Path, binary: &Path, processor: Option<&str>) -> Result<()> {
    let (scripts, mut build) = (Path::new(DATA_DIR).join("scripts"), maturin(target, "build", out));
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
            let compiler = if processor == std::env::consts::ARCH {
                "cc".to_string()
            } else {
                format!("{processor}-linux-gnu-gcc")
            };
            let unwinder = run(Command::new(compiler).arg("-print-file-name=libgcc_s.so.1"))?;
            build.args(["--", "-C", &format!("link-arg={}", unwinder.trim())])
        }
        None => build.args(["--compatibility", "linux"]),
    };
    fs::create_dir_all(&scripts)?;
    fs::copy(binary, scripts.join("lsfs"))?;
    let built = run(&mut build);
    fs::remove_dir_all(DATA_DIR)?;
    built.map(drop)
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
