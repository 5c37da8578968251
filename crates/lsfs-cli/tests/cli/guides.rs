//! README.md and the guides, typed as their readers type them: each line with `$` in a block of the kind `console`.
//!
//! What a page shows below a command must be what that prints on a terminal, but for times and sizes; `...` stands for any lines. A
//! page has namespaces of its own, so it has port 8400 to itself, and its processes and mounts end with it. With `LSFS_TEST_ROOT`,
//! the commands are those that a package has installed in that root (`.ci/try-package`). The lines in Python need `LSFS_TEST_VENV` and
//! `LSFS_TEST_WHEELS`, which `python/test` sets.

use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use lsfs_proof::{has_programs, installed, lacks, skip};
use regex::Regex;

/// Set for the test in its namespaces: its directory.
const INSIDE: &str = "LSFS_TEST_DIR";
const PATIENCE: Duration = Duration::from_secs(90);

fn pattern(text: &str) -> Regex {
    Regex::new(text).unwrap()
}

/// Commands that need a terminal of their own.
static STAYS: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"lsfs up|consume.*--follow|kvs watch \||^connect-(mirror-maker|standalone)"));
/// Commands that only look. They are repeated until a node has done what it does by itself.
static LOOKS: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"^(ls |duckdb -list |bash same.sh|lsfs (status|topics( describe.*)?$|groups$|consume (users|shop)|consume --from-store))",
    )
});
static VARIES: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"\b[\d.]+ (B|[KMG]iB|ms|s|min)\b|\S+ \(process \d+\)"));
static CONTROLS: LazyLock<Regex> =
    LazyLock::new(|| pattern(r".*\x1B\[2K|\x1B\[[\d;]*[a-zA-Z]|\x1B\]11;\?\x07|\r"));

/// Whether pages can be run here. If not, the test says so.
fn can_run_pages() -> bool {
    if !has_programs(&["curl", "fusermount3", "ip", "jq", "kcat", "pgrep", "script", "unshare"]) {
        return false;
    }
    let works = |command: &mut Command| command.output().is_ok_and(|output| output.status.success());
    let is_allowed = works(unshare().args(["mount", "-t", "tmpfs", "none", "/var/log"]))
        && works(lsfs_proof::command("test").args(["-w", "/dev/fuse"]));
    if !is_allowed {
        skip("this user may not make namespaces, or use /dev/fuse");
    }
    is_allowed
}

fn unshare() -> Command {
    let mut command = lsfs_proof::command("unshare");
    command.args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]);
    command.args((!rustix::process::geteuid().is_root()).then_some("--map-root-user"));
    command
}

struct Terminal {
    /// The root that commands see.
    root: PathBuf,
    dir: PathBuf,
    /// What has been exported.
    exports: String,
    /// Commands that stay, and their screens.
    others: Vec<(Child, PathBuf)>,
}

/// Runs the calling test again in namespaces, where this returns its terminal.
fn terminal() -> Option<Terminal> {
    let root = PathBuf::from(std::env::var_os("LSFS_TEST_ROOT").unwrap_or("/".into()));
    let Some(dir) = std::env::var_os(INSIDE).map(PathBuf::from) else {
        let name = std::thread::current().name().unwrap().to_string();
        if !can_run_pages() {
            return None;
        }
        let dir =
            if root == Path::new("/") { tempfile::tempdir() } else { tempfile::tempdir_in(root.join("tmp")) }
                .unwrap();
        let mut again = unshare();
        let output = again
            .arg(std::env::current_exe().unwrap())
            .args(["--include-ignored", "--exact", &name])
            .env(INSIDE, dir.path())
            .output()
            .unwrap();
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(
            output.status.success() && said.contains("1 passed"),
            "{said}{}",
            String::from_utf8_lossy(&output.stderr)
        );
        return None;
    };
    let own = match root == Path::new("/") {
        true => format!(
            "for name in lsfs kvs proglog seekfs; do ln -s {} bin/$name; done",
            env!("CARGO_BIN_EXE_lsfs")
        ),
        false => {
            "ln -s /usr/bin/lsfs bin/; mount --rbind /dev $0/dev; mount -t proc none $0/proc".to_string()
        }
    };
    let set_up = format!(
        "PATH=$PATH:/usr/sbin; ip link set lo up; mount -t tmpfs none $0/var/log; mkdir bin home; {own}"
    );
    assert!(
        lsfs_proof::command("sh")
            .args(["-ec", &set_up])
            .arg(&root)
            .current_dir(&dir)
            .status()
            .unwrap()
            .success()
    );
    let seen = Path::new("/").join(dir.strip_prefix(&root).unwrap());
    let mut exports = format!("export PATH={0}/bin:/usr/bin:/usr/sbin:/bin; cd {0}/home\n", seen.display());
    if let Some((venv, wheels)) = python() {
        exports += &format!("export PATH={venv}/bin:$PATH PIP_NO_INDEX=1 PIP_FIND_LINKS={wheels}\n");
    }
    Some(Terminal { root, dir, exports, others: Vec::new() })
}

/// A virtual environment with pandas, and where the wheel is.
fn python() -> Option<(String, String)> {
    std::env::var("LSFS_TEST_VENV").ok().zip(std::env::var("LSFS_TEST_WHEELS").ok())
}

/// Lines as they are compared.
fn plain(text: &str) -> Vec<String> {
    let words = |line: &str| VARIES.replace_all(line, "#").split_whitespace().collect::<Vec<_>>().join(" ");
    text.trim_end().lines().map(|line| words(&CONTROLS.replace_all(line, ""))).collect()
}

fn fits(shown: &[String], printed: &[String]) -> bool {
    match shown {
        [] => printed.is_empty(),
        [any, rest @ ..] if any == "..." => (0..=printed.len()).any(|from| fits(rest, &printed[from..])),
        [first, rest @ ..] => printed.first() == Some(first) && fits(rest, &printed[1..]),
    }
}

/// The commands of a page, each with what is shown below it.
fn steps(page: &str) -> Vec<(String, String)> {
    let page = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(page)).unwrap();
    let blocks = page.split("```console").skip(1).map(|rest| rest.split("```").next().unwrap());
    let steps = blocks
        .flat_map(|block| block.split("\n$ ").skip(1))
        .map(|step| step.split_once('\n').unwrap_or((step, "")));
    steps.map(|(line, shown)| (line.to_string(), shown.to_string())).collect()
}

impl Terminal {
    /// Starts a command, and returns it with the file that is its screen.
    fn start(&self, line: &str) -> (Child, PathBuf) {
        let screen = self.dir.join(format!("screen-{}", self.others.len()));
        let mut script = lsfs_proof::command("script");
        // The line is in no argument, where pgrep would find it.
        let shell = format!(
            "stty cols 120 rows 40; exec /usr/sbin/chroot {} bash -c 'eval \"$LINE\"'",
            self.root.display()
        );
        script
            .args(["-qec", &shell, "/dev/null"])
            .env_clear()
            .env("PATH", "/usr/bin:/bin")
            .env("TERM", "xterm");
        script.env("LINE", format!("{}{line}", self.exports));
        (script.stdin(Stdio::null()).stdout(File::create(&screen).unwrap()).spawn().unwrap(), screen)
    }

    fn enter(&mut self, line: &str, shown: &str) {
        if line.starts_with("export ") {
            return self.exports += &format!("{line}\n");
        }
        if (line.starts_with("pip ") || line.starts_with("python")) && python().is_none() {
            return;
        }
        if line == "python" {
            fs::write(self.dir.join("typed"), shown).unwrap();
            return self.enter("python -m doctest ../typed", "");
        }
        // A page shows what fails, too.
        let succeeds = !shown.starts_with("lsfs: ") && !shown.starts_with("not well");
        let (shown, begun, (mut process, mut screen)) = (plain(shown), Instant::now(), self.start(line));
        loop {
            let ended = process.try_wait().unwrap();
            let printed = String::from_utf8_lossy(&fs::read(&screen).unwrap()).into_owned();
            let is_so = shown.is_empty() || fits(&shown, &plain(&printed));
            match ended {
                Some(status) if is_so && status.success() == succeeds => return,
                None if is_so
                    && STAYS.is_match(line)
                    && (!line.contains("lsfs up") || printed.contains("Ctrl-C")) =>
                {
                    return self.others.push((process, screen));
                }
                _ => {}
            }
            let may_change = ended.is_none() || LOOKS.is_match(line);
            assert!(
                may_change && begun.elapsed() < PATIENCE,
                "$ {line}\n{}\n{ended:?}",
                CONTROLS.replace_all(&printed, "")
            );
            std::thread::sleep(Duration::from_millis(if ended.is_some() { 250 } else { 10 }));
            if ended.is_some() {
                (process, screen) = self.start(line);
            }
        }
    }

    fn follow(&mut self, page: &str) {
        let steps = steps(page);
        assert!(steps.len() > 3, "{page} has hardly any commands");
        for (line, shown) in &steps {
            self.enter(line, shown);
            if line.starts_with("kill ") {
                // A process that waits for a busy disk outlives its kill.
                crate::support::wait_until("the killed node is gone", || {
                    self.others.iter_mut().any(|(process, _)| process.try_wait().unwrap().is_some())
                });
            }
        }
        for (process, screen) in &mut self.others {
            // Only a signal ends what stays.
            let ended = process.try_wait().unwrap().and_then(|status| status.code());
            assert!(matches!(ended, None | Some(0 | 128..)), "{}", fs::read_to_string(screen).unwrap());
        }
    }
}

#[test]
#[ignore = "interop"]
fn the_first_five_minutes() {
    if python().is_none() {
        skip("its lines in Python, which python/test types");
    }
    let Some(mut terminal) = terminal() else { return };
    let (logs, photos) = (terminal.root.join("var/log/nginx"), terminal.dir.join("home/photos"));
    [&logs, &photos].into_iter().for_each(|dir| fs::create_dir(dir).unwrap());
    let mut log = BufWriter::new(File::create(logs.join("access.log")).unwrap());
    for line in 0..1_204_118 {
        writeln!(log, "10.0.0.7 \"GET /{line}\" {} {:-<40}", if line % 99 == 0 { 500 } else { 200 }, "")
            .unwrap();
    }
    log.flush().unwrap();
    (0..1209).for_each(|number| fs::write(photos.join(format!("{number}.jpg")), number.to_string()).unwrap());
    fs::write(photos.join("index.parquet"), "").unwrap();
    terminal.enter(
        r#"python -c 'import pandas; pandas.DataFrame({"a": [1]}).to_parquet("photos/index.parquet")'"#,
        "",
    );
    if let Some((_, wheels)) = python() {
        symlink(wheels, terminal.dir.join("home/packages")).unwrap();
    }
    terminal.follow("README.md");
    terminal.follow("docs/guides/tour.md");
}

#[test]
#[ignore = "interop"]
fn a_download_starts_once_and_never_on_the_port_of_a_stranger() {
    let Some(mut terminal) = terminal() else { return };
    symlink("../bin/lsfs", terminal.dir.join("home/lsfs")).unwrap();
    let stranger = std::net::TcpListener::bind("127.0.0.1:8400").unwrap();
    terminal.enter(
        "./lsfs up",
        "lsfs: port 8400 is taken by java (process 812). Choose another: lsfs up --rpc-port 8500",
    );
    drop(stranger);
    let (_, greeting) = steps("README.md").swap_remove(0);
    terminal.enter("./lsfs up", &greeting);
    let again = greeting.split("Ctrl-C").next().unwrap().replace("(new)", "(it was already)");
    // This process does not know the ACLs of the one that runs.
    let hint = "terminal, with your credentials if the node needs a login:";
    terminal.enter("./lsfs up", &again.replace("terminal:", hint));
    for _ in 0..10 {
        let recovered =
            greeting.replace("(new)", "(was not stopped cleanly; nothing acknowledged was lost; 2 ms)");
        terminal.enter("kill -9 $(pgrep -f 'lsfs up'); ./lsfs up", &recovered);
    }
}

#[test]
#[ignore = "interop"]
fn kafka() {
    if std::env::var_os("LSFS_TEST_ROOT").is_some() {
        return skip("a package's root has no Java to run Kafka");
    }
    let (Some(kafka), Some(mirror), true) =
        (installed("kafka"), installed("mirror-maker"), has_programs(&["java"]))
    else {
        return;
    };
    let Some(mut terminal) = terminal() else { return };
    let mut set_up = lsfs_proof::command(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/guide-kafka.sh"));
    assert!(set_up.args([kafka, mirror]).current_dir(&terminal.dir).status().unwrap().success());
    terminal.follow("docs/guides/kafka.md");
}

#[test]
#[ignore = "interop"]
fn tables() {
    if std::env::var_os("LSFS_TEST_ROOT").is_some() {
        return skip("a package's root has no DuckDB");
    }
    let Some(duckdb) = installed("conda/bin/duckdb") else { return };
    let Some(mut terminal) = terminal() else { return };
    symlink(duckdb, terminal.dir.join("bin/duckdb")).unwrap();
    let shown = include_str!("../../../../docs/guides/tables.md")
        .split("```")
        .find_map(|block| block.strip_prefix("csv\n"));
    fs::write(terminal.dir.join("home/orders.csv"), shown.unwrap()).unwrap();
    terminal.follow("docs/guides/tables.md");
}

/// The programs of Debian's newest PostgreSQL, which are not in PATH.
fn postgres() -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let newest =
        versions.map(|version| version.path().join("bin")).filter(|bin| bin.join("initdb").exists()).max();
    if newest.is_none() {
        lacks("PostgreSQL");
    }
    newest
}

/// After the page's commands, DuckDB's rows are compared with PostgreSQL's, and again after many more changes.
#[test]
#[ignore = "interop, alone"]
fn debezium() {
    if std::env::var_os("LSFS_TEST_ROOT").is_some() {
        return skip("a package's root has no PostgreSQL, Java or DuckDB");
    }
    let (Some(kafka), Some(debezium), Some(duckdb), Some(postgres), true) = (
        installed("kafka"),
        installed("debezium"),
        installed("conda/bin/duckdb"),
        postgres(),
        has_programs(&["java"]),
    ) else {
        return;
    };
    let Some(mut terminal) = terminal() else { return };
    symlink(duckdb, terminal.dir.join("bin/duckdb")).unwrap();
    let mut set_up = lsfs_proof::command(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/guide-debezium.sh"));
    assert!(set_up.args([kafka, debezium, postgres]).current_dir(&terminal.dir).status().unwrap().success());
    terminal.follow("docs/guides/debezium.md");

    let types = "DECIMAL(P,2)|BOOLEAN|DATE|TIMESTAMP|TIMESTAMP WITH TIME ZONE|VARCHAR[]";
    terminal.enter("lsfs mount tables mnt --follow --detach", "");
    terminal.enter("bash same.sh", &format!("3 rows\n{types}"));
    terminal.enter("psql -q -v ON_ERROR_STOP=1 shop -f more.sql", "");
    terminal.enter("bash same.sh", &format!("806 rows\n{types}"));
    terminal.enter("lsfs tables --json | jq '.tables[0].misfits'", "0");
    terminal.enter("fusermount3 -u mnt", "");
}

impl Terminal {
    /// Types a command that docs/runbooks.md must contain.
    fn enter_runbook_step(&mut self, line: &str, shown: &str) {
        let page = include_str!("../../../../docs/runbooks.md");
        assert!(page.contains(&format!("`{line}`")), "docs/runbooks.md lacks `{line}`");
        self.enter(line, shown);
    }

    /// Kills the newest node, and empties its directory, which has the node's name.
    fn lose_disk(&mut self, node: &str) {
        self.enter(&format!("kill -9 $(pgrep -f 'node-name {node}')"), "");
        let (mut process, _) = self.others.pop().unwrap();
        crate::support::wait_until("the killed node is gone", || process.try_wait().unwrap().is_some());
        self.enter(&format!("rm -r {node} && mkdir {node}"), "");
    }
}

/// Nodes and directories are named after the page's placeholders. `healing.rs` covers `cluster recover` and `import`.
#[test]
#[ignore = "interop, alone"]
fn runbooks_replace_a_disk_and_restore_a_backup() {
    let Some(mut terminal) = terminal() else { return };
    let first = "lsfs up --node-name DIR --data-dir DIR --bind-addr 127.0.0.1";
    let second =
        "lsfs up --node-name two --data-dir two --bind-addr 127.0.0.2 --start-join-addrs 127.0.0.1:8401";
    let third =
        "lsfs up --node-name NODE --data-dir NODE --bind-addr 127.0.0.3 --start-join-addrs 127.0.0.1:8401";
    let (wait, in_sync) = ("lsfs cluster status --wait 3600 --nodes 3", "1 node may fail now\n...");
    terminal.enter(first, "");
    terminal.enter(second, "");
    terminal.enter(third, "");
    terminal.enter_runbook_step(wait, in_sync);
    terminal.enter("seq 1000 | lsfs produce --quiet orders", "");
    terminal.enter_runbook_step(wait, in_sync);

    terminal.lose_disk("NODE");
    terminal.enter("lsfs status", "not well: NODE is down\n...");
    terminal.enter(third, "");
    terminal.enter_runbook_step(wait, in_sync);
    terminal.enter_runbook_step("lsfs cluster rebalance", "");

    terminal.enter("lsfs backup DIR BACKUP", "");
    terminal.lose_disk("NODE");
    terminal.lose_disk("two");
    terminal.lose_disk("DIR");
    terminal.enter_runbook_step("lsfs verify BACKUP", "");
    terminal.enter_runbook_step("cp -a BACKUP/. DIR", "");
    terminal.enter_runbook_step("lsfs proglog fsck DIR", "");
    terminal.enter_runbook_step("lsfs repair DIR", "DIR: nothing to repair");
    terminal.enter_runbook_step("lsfs cluster rescue DIR", "");
    terminal.enter_runbook_step("lsfs cluster rescue DIR --yes", "");
    terminal.enter(first, "");
    terminal.enter_runbook_step("lsfs cluster remove NODE", "");
    terminal.enter("lsfs cluster remove two", "");
    terminal.enter(second, "");
    terminal.enter(third, "");
    terminal.enter_runbook_step(wait, in_sync);
    terminal.enter("lsfs consume orders | wc -l", "1000");
    terminal.enter_runbook_step("lsfs cluster losses", "the list of losses is empty");

    terminal.enter_runbook_step("lsfs cluster losses --clear", "");
    terminal.enter_runbook_step("lsfs topics trim orders --before -100", "");
    terminal.enter("lsfs consume orders | wc -l", "100");
    terminal.enter_runbook_step("lsfs topics alter orders --config retention.ms=7d", "");
    terminal.enter_runbook_step("lsfs top --once", "");
    terminal.enter_runbook_step("lsfs proglog observer list", "");
    terminal.enter_runbook_step("lsfs tables", "");
    terminal.enter_runbook_step("lsfs transactions", "");
}

macro_rules! guides {
    ($($name:ident),*) => {$(
        #[test]
        #[ignore = "interop"]
        fn $name() {
            terminal().iter_mut().for_each(|terminal| terminal.follow(concat!("docs/guides/", stringify!($name), ".md")));
        }
    )*};
}

guides!(cluster, disaster, events, keys, training);
