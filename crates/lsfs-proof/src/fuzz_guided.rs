//! Runs a fuzz target under libFuzzer, or replays a finding. Either has the process to itself.
//!
//! Each kind of finding aborts the process, upon which libFuzzer saves the current input.

#![expect(unsafe_code, reason = "libFuzzer has a C interface")]

use std::cell::Cell;
use std::ffi::{CString, c_char, c_int, c_void};
use std::panic::{self, AssertUnwindSafe};
use std::path::Path;
use std::process::abort;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{fs, ptr, thread};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::setting;

/// The limit of writable memory, touched or not. Allocating by an unchecked 32-bit length exceeds it.
const MEMORY_BYTES_MAX: u64 = 2 << 30;

type Check<'a> = &'a mut dyn FnMut(&[u8]);
type Callback = unsafe extern "C" fn(*const u8, usize) -> c_int;
type RunDriver = unsafe extern "C" fn(*mut c_int, *mut *mut *const c_char, Callback) -> c_int;

/// `stack_t` of Linux.
#[repr(C)]
struct SignalStack {
    start: *mut u8,
    flags: c_int,
    len: usize,
}

unsafe extern "C" {
    fn sigaltstack(new: *const SignalStack, old: *mut SignalStack) -> c_int;
    fn dlsym(handle: *mut c_void, name: *const c_char) -> *mut c_void;
}

static INPUTS_CHECKED: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// Points to the [`Check`] of [`run`], since libFuzzer passes no context to its callback.
    static CHECK: Cell<*mut c_void> = const { Cell::new(ptr::null_mut()) };
}

/// Fuzzes for `LSFS_FUZZ_SECONDS`, with the corpus and the findings in `dir`.
pub(crate) fn run(dir: &Path, seeds: &[&[u8]], mut check: Check<'_>) -> ! {
    // It is looked up at run time because only `cargo xtask fuzz` links it.
    // SAFETY: a null handle means this program, the symbol has this signature, and null becomes `None`.
    let driver = unsafe {
        let symbol = dlsym(ptr::null_mut(), c"LLVMFuzzerRunDriver".as_ptr());
        std::mem::transmute::<*mut c_void, Option<RunDriver>>(symbol)
    };
    let driver = driver.expect("LSFS_FUZZ_DIR needs a program that `cargo xtask fuzz` has built");

    let corpus = dir.join("corpus");
    fs::create_dir_all(&corpus).expect("the corpus is writable");
    for (number, seed) in seeds.iter().enumerate() {
        fs::write(corpus.join(format!("seed-{number}")), seed).expect("the corpus is writable");
    }
    let arguments = [
        "libfuzzer".to_string(),
        format!("-max_total_time={}", setting("LSFS_FUZZ_SECONDS", 300)),
        format!("-artifact_prefix={}/", dir.display()),
        // Its timer signal goes to the main thread, where it is ignored: a test has a thread of its own.
        "-timeout=0".to_string(),
        corpus.display().to_string(),
    ]
    .map(|argument| CString::new(argument).expect("a path has no NUL"));
    let mut pointers: Vec<_> = arguments.iter().map(|it| it.as_ptr()).chain([ptr::null()]).collect();
    let (mut argc, mut argv) = (arguments.len() as c_int, pointers.as_mut_ptr());

    // After a stack overflow, libFuzzer saves the input on the signal stack, and Rust's own is too small for that.
    let stack = vec![0; 1 << 20].leak();
    let stack = SignalStack { len: stack.len(), start: stack.as_mut_ptr(), flags: 0 };
    // SAFETY: nothing else uses or frees that memory.
    assert_eq!(unsafe { sigaltstack(&raw const stack, ptr::null_mut()) }, 0);

    abort_at_findings();
    CHECK.set((&raw mut check).cast());
    // SAFETY: the arguments and `check` outlive the call.
    std::process::exit(unsafe { driver(&raw mut argc, &raw mut argv, check_input) })
}

unsafe extern "C" fn check_input(data: *const u8, len: usize) -> c_int {
    // SAFETY: libFuzzer calls this on the thread of `run`, one call at a time, with an allocation of `len` bytes.
    let (check, input) =
        unsafe { (&mut *CHECK.get().cast::<Check<'_>>(), std::slice::from_raw_parts(data, len)) };
    if panic::catch_unwind(AssertUnwindSafe(|| check(input))).is_err() {
        abort();
    }
    INPUTS_CHECKED.fetch_add(1, Ordering::Relaxed);
    0
}

/// Checks one saved input, under the same limits.
pub(crate) fn replay(file: &Path, check: Check<'_>) {
    let input = fs::read(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    eprintln!("input: b\"{}\"", input.escape_ascii());
    abort_at_findings();
    check(&input);
}

/// From now on, a panic on any thread, a hang or a huge allocation aborts the process.
fn abort_at_findings() {
    let (print, test_thread) = (panic::take_hook(), thread::current().id());
    panic::set_hook(Box::new(move |info| {
        print(info);
        // A parser may catch the panic of a dependency and refuse the input. Only our own files have relative paths.
        let in_dependency = info.location().is_some_and(|at| Path::new(at.file()).is_absolute());
        if !in_dependency || thread::current().id() != test_thread {
            abort();
        }
    }));

    let limit = Rlimit { current: Some(MEMORY_BYTES_MAX), ..getrlimit(Resource::Data) };
    setrlimit(Resource::Data, limit).expect("the hard limit of memory is higher");

    let seconds = setting("LSFS_FUZZ_HANG_SECONDS", 60);
    thread::spawn(move || {
        loop {
            let before = INPUTS_CHECKED.load(Ordering::Relaxed);
            thread::sleep(Duration::from_secs(seconds));
            assert!(INPUTS_CHECKED.load(Ordering::Relaxed) > before, "one input has taken over {seconds} s");
        }
    });
}
