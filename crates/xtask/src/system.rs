//! Other programs.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

pub(crate) type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Runs a program that must succeed, and returns what it has printed.
pub(crate) fn run(command: &mut Command) -> Result<String> {
    let name = command.get_program().display().to_string();
    // `cargo run` sets these for xtask. Build scripts watch them, so another cargo would build its crates again.
    for variable in env::vars_os().filter_map(|(variable, _)| variable.into_string().ok()) {
        if variable.starts_with("CARGO_PKG_") || variable.starts_with("CARGO_MANIFEST_") {
            command.env_remove(variable);
        }
    }
    let output = command
        .stderr(Stdio::inherit())
        .output()
        .map_err(|error| format!("could not run {name}: {error}"))?;
    match output.status.success() {
        true => Ok(String::from_utf8(output.stdout)?),
        false => Err(format!("{name} has ended with {}", output.status).into()),
    }
}

/// Runs a program that must succeed, and lets it print.
pub(crate) fn show(command: &mut Command) -> Result<()> {
    run(command.stdout(Stdio::inherit())).map(drop)
}

/// Goes to the root of the repository, and returns the directory that cargo builds in.
pub(crate) fn enter_workspace() -> Result<PathBuf> {
    env::set_current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."))?;
    Ok(std::path::absolute(env::var_os("CARGO_TARGET_DIR").unwrap_or("target".into()))?)
}

/// Whether a program is installed.
pub(crate) fn has(program: &str) -> bool {
    Command::new(program).arg("--version").output().is_ok()
}

/// What Rust calls Linux on a processor.
pub(crate) fn triple(processor: &str) -> String {
    format!("{processor}-unknown-linux-gnu")
}

/// The C compiler and linker for Linux on a processor.
pub(crate) fn c_compiler(processor: &str) -> String {
    if processor == env::consts::ARCH { "cc".to_string() } else { format!("{processor}-linux-gnu-gcc") }
}
