//! `seekfs serve` under the name that scripts may have.

use std::process::ExitCode;

fn main() -> ExitCode {
    seekfs_server::cli::run(std::env::args_os())
}
