//! Buckets that nobody has published, mounted and adopted. In the interop tier they are in a real MinIO.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::process::Stdio;

use lsfs_proof::{installed, python};
use rustix::process::{Pid, Signal, kill_process};

use crate::s3_server::KEYS;
use crate::store::{Fault, Line};
use crate::support::{Place, Random, Running, SEEKFS, body, can_mount, skip, wait_until};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/foreign/lake.py");

#[test]
#[ignore = "interop"]
fn an_open_file_never_gets_the_bytes_of_another_object() {
    if !can_mount() {
        return;
    }
    let (place, line) = Place::on_s3();
    let writer = place.serve("--api-objects raw --api-objects-write true");
    let put = |key: &str, bytes: &[u8]| {
        assert_eq!(writer.ask(&format!("PUT /raw/lake/{key}"), &[], bytes).status, 200)
    };
    put("large", &body(1, 6 << 20));
    put("dir/small", b"old");
    assert_eq!(place.run("seekfs mount s3://raw/lak mnt").0, 1);
    let mount = place.start("mount s3://raw/lake mnt --cache-head-ttl 1h --deadline 5s");
    assert_eq!(place.ok("cd mnt; find . -type f -printf '%P %s\\n' | sort"), "dir/small 3\nlarge 6291456\n");

    let (open, mut piece) = (File::open(place.path("mnt/large")).unwrap(), [0; 100]);
    open.read_exact_at(&mut piece, 0).unwrap();
    put("large", &body(2, 6 << 20));
    put("dir/small", b"newer");
    assert!(open.read_exact_at(&mut piece, 4 << 20).is_err() && mount.log().contains("was replaced"));
    assert!(fs::read(place.path("mnt/large")).unwrap() == body(2, 6 << 20));
    open.read_exact_at(&mut piece, 0).unwrap();
    assert_eq!(piece[..], body(1, 100));
    assert_eq!(place.ok("cat mnt/dir/small"), "newer");
    line.set(Fault::Away);
    assert_eq!(place.ok("ls mnt; cat mnt/dir/small"), "dir\nlarge\nnewer");
}

#[test]
#[ignore = "interop"]
fn a_reader_at_random_places_soon_has_the_whole_file() {
    if !can_mount() {
        return;
    }
    let ((place, line), bytes) = (Place::on_s3(), body(1, 16 << 20));
    place.serve("--api-objects raw --api-objects-write true").ask("PUT /raw/large", &[], &bytes);
    let _mount = place.start("mount s3://raw mnt");
    let (file, mut random, mut piece) = (File::open(place.path("mnt/large")).unwrap(), Random(1), [0; 8]);
    for at in (0..500).map(|_| random.below(bytes.len() - 8)) {
        file.read_exact_at(&mut piece, at as u64).unwrap();
        assert_eq!(piece, bytes[at..at + 8]);
    }
    assert!(line.take_requests().len() < 40);
}

#[test]
fn adopted_objects_are_neither_copied_nor_mistaken() {
    let (place, _line) = Place::on_s3();
    let writer = place.serve("--api-objects raw --api-objects-write true");
    writer.ask("PUT /raw/table/a", &[], &body(1, 200_000));
    place.ok("seekfs publish --adopt s3://raw/table -n table --store own; for n in 1 2; do seekfs gc -n table --store own --grace 0s; done");
    assert_eq!(place.ok("find store/raw -type f; find own -size +50k"), "store/raw/table/a\n");
    let server = place.serve("--store own");
    assert_eq!(server.ask("GET /table/a", &["Range: bytes=0-99"], b"").body, body(1, 100));
    assert_eq!(server.log(), "");
    writer.ask("PUT /raw/table/a", &[], &body(2, 200_000));
    let (code, said) = place.run("seekfs verify -n table --store own");
    assert!(code == 4 && said.contains("since it was adopted"), "{said}");
    let (code, said) = place.run(
        "export SEEKFS_STORE=own; seekfs publish --adopt s3://raw/table -n table; seekfs restore 1 -n table",
    );
    assert!(code == 3 && said.contains("since it was adopted"), "{said}");
    assert_eq!(place.run("seekfs publish --adopt s3://raw/table -n table --store s3://raw/table/lsfs").0, 2);
    place.ok("seekfs delete -n table --store own --yes; test -f store/raw/table/a");
}

/// A MinIO with the buckets `seekfs`, `raw` and `versioned`.
struct Lake {
    _minio: Running,
    place: Place,
    line: Line,
    /// Lets a script find the clients, and call the functions of [`SCRIPT`] with `lake`.
    preamble: String,
}

impl Lake {
    fn start() -> Option<Lake> {
        let (place, python, aws) = (Place::new(), python().filter(|_| can_mount())?, installed("aws/bin")?);
        let (python, aws) = (python.display(), aws.display());
        let preamble =
            format!("PATH='{aws}:{aws}/../../conda/bin':$PATH; lake() {{ '{python}' '{SCRIPT}' \"$@\"; }}");
        if place.run(&format!("{preamble}; type minio rclone")).0 != 0 {
            skip(
                "minio or rclone is missing; with micromamba, `cargo xtask test interop --install` installs them",
            );
            return None;
        }
        let minio =
            place.start_command(place.command("bash").args(["-c", &format!("{preamble}; lake minio")]));
        let line = Line::to(minio.address().parse().unwrap());
        let preamble =
            format!("{preamble}; export AWS_ENDPOINT_URL={} AWS_DEFAULT_REGION=us-east-1", line.url);
        Some(Lake { _minio: minio, place: place.with_store(&line), line, preamble })
    }

    #[track_caller]
    fn ok(&self, script: &str) -> String {
        self.place.ok(&format!("{}; {script}", self.preamble))
    }
}

#[test]
#[ignore = "interop"]
fn tables_and_repositories_are_read_from_minio() {
    let Some(lake) = Lake::start() else { return };
    lake.ok("lake write_table versioned/orders; lake write_odd_keys");
    let mount = lake.place.start("mount s3://versioned mnt");
    lake.ok("lake read_table mnt/orders");
    mount.stop();
    let mount = lake.place.start("mount s3://raw mnt");
    lake.ok("lake read_odd_keys");
    mount.stop();

    let adopt = "seekfs publish --adopt s3://versioned/orders -n orders -q";
    lake.ok(adopt);
    lake.line.take_requests();
    assert_eq!(lake.ok(adopt), "v-1\n");
    assert!(!lake.line.take_requests().concat().contains(".parquet"));
    lake.ok("aws s3 rm --recursive s3://versioned/orders");
    lake.ok("git init -q in; cd in; seq 9 > a; git add a; git -c user.name=a -c user.email=a@b commit -qm one; git gc -q; seekfs publish . -n git");
    let _mount = lake.place.start("mount mnt");
    assert_eq!(lake.ok("lake read_table mnt/orders; cd mnt/git; git fsck --strict; git status --short; git log --format=%s"), "one\n");

    lake.ok("seekfs publish --adopt s3://raw --exclude many -n late; lake replace_with_versions; seekfs verify -n late");

    let (id, secret) = KEYS;
    let role = "role_arn = arn:aws:iam::1:role/any\nsource_profile = default";
    lake.place.write(
        ".aws/config",
        format!("[default]\naws_access_key_id = {id}\naws_secret_access_key = {secret}\n{role}"),
    );
    assert_eq!(lake.ok("unset AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY; seekfs ls"), "git\nlate\norders\n");
    assert!(lake.line.last_head().contains("x-amz-security-token"));
}

#[test]
#[ignore = "interop"]
fn uploads_to_minio_arrive_or_leave_no_parts() {
    let Some(lake) = Lake::start() else { return };
    lake.place.write("in/small", "small");
    lake.place.write("in/large", body(1, 17 << 20));
    for (folder, tokens) in
        [("open", String::new()), ("signed", format!("--api-tokens {{raw='{0}','*'='{0}'}}", KEYS.1))]
    {
        let server = lake.place.serve(&format!("--api-objects raw --api-objects-write true {tokens}"));
        let rclone = "rclone --s3-provider Other --s3-env-auth --s3-endpoint $AWS_ENDPOINT_URL";
        lake.ok(&format!(
            "AWS_ENDPOINT_URL=http://{}; lake write_table raw/{folder}/orders; aws s3 sync in s3://raw/{folder}/aws; \
             {rclone} copy in :s3:raw/{folder}/rclone; {rclone} rcat :s3:raw/{folder}/rclone/large < in/large",
            server.address()
        ));
        let mount = lake.place.start(&format!("mount s3://raw/{folder} mnt"));
        lake.ok("lake read_table mnt/orders; diff -r in mnt/aws; diff -r in mnt/rclone");
        mount.stop();
    }
    for (signal, left) in [(Signal::INT, "0\n"), (Signal::KILL, "1\n")] {
        lake.line.take_requests();
        lake.line.set(Fault::Slow);
        let mut publish = lake
            .place
            .command(SEEKFS)
            .args(["publish", "in", "-n", "data"])
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        wait_until("a part is sent", || lake.line.take_requests().concat().contains("partNumber"));
        kill_process(Pid::from_child(&publish), signal).unwrap();
        assert!(!publish.wait().unwrap().success());
        lake.line.set(Fault::None);
        assert_eq!(lake.ok("seekfs gc -n data > /dev/null; lake count_uploads"), left);
    }
    assert!(
        lake.ok("seekfs gc -n data --grace 0s; lake count_uploads")
            .ends_with("1 unfinished upload aborted\n0\n")
    );
}
