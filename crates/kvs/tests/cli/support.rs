//! Running the command, and copying and damaging its stores.

use std::ffi::OsStr;
use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

/// The command in a directory, with these arguments.
pub(crate) fn command(dir: &Path, arguments: &[impl AsRef<OsStr>]) -> Command {
    let mut command = lsfs_proof::command(env!("CARGO_BIN_EXE_kvs"));
    command.current_dir(dir).args(arguments).env_remove("RUST_LOG").env_remove("KVS_DIR");
    command
}

/// What a finished command left.
#[derive(Debug)]
pub(crate) struct Finished(Output);

/// Runs the command to its end, with nothing on standard input.
pub(crate) fn kvs(dir: &Path, arguments: &[impl AsRef<OsStr>]) -> Finished {
    kvs_with_input(dir, arguments, b"")
}

/// Runs the command to its end.
pub(crate) fn kvs_with_input(dir: &Path, arguments: &[impl AsRef<OsStr>], input: &[u8]) -> Finished {
    let mut child = spawn(&mut command(dir, arguments));
    let mut stdin = child.stdin.take().unwrap();
    let input = input.to_vec();
    // The command may end before it has read everything.
    let feeder = std::thread::spawn(move || drop(stdin.write_all(&input)));
    let output = child.wait_with_output().unwrap();
    feeder.join().unwrap();
    Finished(output)
}

pub(crate) fn spawn(command: &mut Command) -> Child {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

/// Says that the test is skipped.
pub(crate) fn skipped<T>(reason: &str) -> Option<T> {
    lsfs_proof::skip(reason);
    None
}

pub(crate) fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        match entry.file_type().unwrap().is_dir() {
            true => copy(&entry.path(), &target),
            false => drop(fs::copy(entry.path(), target).unwrap()),
        }
    }
}

/// Changes a byte in the last place where the log has this text.
pub(crate) fn damage(dir: &Path, text: &str) {
    let segments = fs::read_dir(dir.join("log")).unwrap().map(|entry| entry.unwrap().path());
    let found = segments.filter(|path| path.extension().is_some_and(|is| is == "seg")).filter_map(|path| {
        let bytes = fs::read(&path).unwrap();
        let at = bytes.windows(text.len()).rposition(|window| window == text.as_bytes())?;
        Some((path, bytes, at))
    });
    let (path, mut bytes, at) = found.max().expect("the text lies there");
    bytes[at] ^= 1;
    fs::write(path, bytes).unwrap();
}

impl Finished {
    /// Fails unless it ended with this code and printed this; with code 0 or 1 nothing may be on standard error.
    #[track_caller]
    pub(crate) fn expect(self, code: i32, stdout: impl AsRef<[u8]>) -> Finished {
        let shown = String::from_utf8_lossy(&self.0.stdout);
        assert_eq!(self.0.status.code(), Some(code), "stdout: {shown}\nstderr: {}", self.stderr());
        assert!(self.0.stdout == stdout.as_ref(), "{shown:?}");
        if code < 2 {
            assert_eq!(self.stderr(), "");
        }
        self
    }

    /// Fails unless it ended with 0.
    #[track_caller]
    pub(crate) fn expect_done(self) -> Finished {
        assert_eq!(self.0.status.code(), Some(0), "stdout: {}\nstderr: {}", self.stdout(), self.stderr());
        self
    }

    /// Fails unless it ended with this code and said all of this on standard error.
    #[track_caller]
    pub(crate) fn fails(self, code: i32, parts: &[&str]) -> Finished {
        assert_eq!(self.0.status.code(), Some(code), "stderr: {}", self.stderr());
        for part in parts {
            assert!(self.stderr().contains(part), "{part:?} is not in {:?}", self.stderr());
        }
        self
    }

    pub(crate) fn stdout(&self) -> String {
        String::from_utf8(self.0.stdout.clone()).unwrap()
    }

    pub(crate) fn stderr(&self) -> String {
        String::from_utf8_lossy(&self.0.stderr).into_owned()
    }
}
