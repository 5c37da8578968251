//! Finds the commit that `lsfs --version` names. Without a Git checkout, the builder can set `LSFS_COMMIT`.

use std::path::Path;
use std::process::Command;

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_string())
}

fn checked_out_commit() -> Option<String> {
    // Unpacked sources may lie inside somebody else's repository.
    if !Path::new("../../.git").exists() {
        return None;
    }
    for name in ["HEAD", "logs/HEAD"] {
        let path = git(&["rev-parse", "--git-path", name])?;
        // Cargo would take a missing file for a changed one, in every build.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=8", "HEAD"])
}

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let given = option_env!("LSFS_COMMIT").filter(|commit| !commit.is_empty()).map(String::from);
    let commit = given.or_else(checked_out_commit);
    println!("cargo::rustc-env=LSFS_BUILT_COMMIT={}", commit.as_deref().unwrap_or("unknown commit"));
}
