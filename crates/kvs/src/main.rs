//! The command `kvs`.

use std::process::ExitCode;

fn main() -> ExitCode {
    kvs::cli::run(std::env::args_os())
}
