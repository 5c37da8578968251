//! Ordinary programs on a real mount.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use rustix::fs::{Advice, Dir, fadvise};
use rustix::process::Signal;
use serde_json::json;

use crate::support::{Place, Random, SEEKFS, body, can_mount, is_root, skip, wait_until};

fn programs_read_a_tree(place: &Place) {
    const FILES: usize = 2000;
    let length = |number: usize| match number {
        _ if number % 700 == 1 => (9 << 20) + number,
        _ if number % 50 == 1 => 200_000 + number,
        _ => number * 37 % 5000,
    };
    let name = |number: usize| format!("{}/{}.d/file {number}", number % 7, number % 3);
    for number in 0..FILES {
        place.write(&format!("in/{}", name(number)), body(number, length(number)));
    }
    // In the order of paths, these lie between a folder's name and its files.
    ["0-a", "0.a", "00", "ü"].iter().for_each(|name| place.write(&format!("in/{name}"), name));
    place.write("in/repository/run", "#!/bin/sh\necho it runs\n");
    place.ok("cd in/repository; chmod +x run; git init -q; git add .; git -c user.name=a -c user.email=a@b commit -qm one");
    place.ok("seekfs publish in --ns data; cd in; find . -type f -exec md5sum {} + > ../sums");
    let mount = place.start("mount data mnt --cache-l2-segment-path cache");

    thread::scope(|scope| {
        for seed in 0..16 {
            scope.spawn(move || {
                let mut random = Random(seed);
                for _ in 0..100 {
                    let name = name([1, 701, 1401, 51, random.below(FILES)][random.below(5)]);
                    let [source, read] =
                        ["in", "mnt"].map(|dir| File::open(place.path(dir).join(&name)).unwrap());
                    let start = random.below(source.metadata().unwrap().len() as usize + 10) as u64;
                    let most = [10, 5000, 300_000][random.below(3)];
                    let length = random.below(most);
                    let [source, read] = [source, read].map(|file| {
                        let mut bytes = vec![0; length];
                        (file.read_at(&mut bytes, start).unwrap(), bytes)
                    });
                    assert!(source == read, "seed {seed}: {length} bytes at {start} of {name}");
                }
            });
        }
    });
    let list =
        |dir| place.ok(&format!("cd {dir}; find . -type d -print -o -printf '%p %s %m %Ts\\n' | sort"));
    assert!(list("mnt") == list("in"));
    let mapped = "import mmap, sys; f = open(sys.argv[1]); sys.stdout.buffer.write(mmap.mmap(f.fileno(), 0, prot=mmap.PROT_READ))";
    place.ok(&format!("python3 -c '{mapped}' 'mnt/{0}' | cmp - 'in/{0}'", name(701)));
    place.ok("cd mnt; md5sum --quiet -c ../sums");
    place.ok("rsync -a mnt/ synced; diff -r in synced; mkdir packed; tar -C mnt -c . | tar -C packed -x; diff -r in packed");
    assert_eq!(
        place.ok("rsync -ai mnt/ synced; cd mnt/repository; git status --short; ./run; git log --format=%s"),
        "it runs\none\n"
    );
    let files = place.ok("find in -type f | wc -l");
    assert_eq!(place.ok("stat -f -c %c mnt"), files);
    assert_eq!(mount.log(), "");
    mount.stop();
    assert_eq!(place.mounts(), [""; 0]);
}

#[test]
#[ignore = "interop"]
fn programs_read_a_tree_in_a_directory() {
    if can_mount() {
        programs_read_a_tree(&Place::new());
    }
}

#[test]
#[ignore = "interop"]
fn programs_read_a_tree_on_a_server_of_s3() {
    if can_mount() {
        programs_read_a_tree(&Place::on_s3().0);
    }
}

/// Writes a version as another publisher might, with empty files.
fn write_version(place: &Place, version: u64, paths: &[String]) {
    let file = |path| json!({"path": path, "size": 0, "hash": format!("sha256:{}", "0".repeat(64)), "page_table": [], "storage": {"key": "empty"}});
    place.write(
        "manifest",
        json!({"version": version, "files": paths.iter().map(file).collect::<Vec<_>>()}).to_string(),
    );
    let dir = "store/namespaces/odd";
    place.ok(&format!("mkdir -p {dir}/manifests; gzip -1 < manifest > {dir}/manifests/v-{version}.json.gz"));
    place.ok(&format!("echo {version} > head; mv head {dir}/HEAD"));
}

#[test]
#[ignore = "interop"]
fn odd_names_are_shown_and_impossible_ones_refused() {
    if !can_mount() {
        return;
    }
    let place = Place::new();
    place.ok("mkdir other");
    let long = [255, 256, 800].map(|length| "n".repeat(length));
    let many = (0..100_000).map(|number| format!("many/{number:06}"));
    write_version(&place, 1, &many.chain(long.clone()).collect::<Vec<_>>());
    let mount = place.start("mount odd mnt --follow --cache-head-ttl 50ms");
    let pinned = place.start("mount odd other");
    // From the process, and then from the kernel's cache.
    place.ok("for dir in mnt mnt other other; do ls -U $dir/many | cmp - <(seq -f %06g 0 99999); done");
    pinned.stop();
    assert_eq!(place.ok("ls mnt; cat mnt/n*"), format!("many\n{}\n", long.join("\n")));
    let (_, said) =
        place.run(&format!("cat mnt/{} mnt/$'\\xff' mnt/many mnt/many/000000/x", "n".repeat(1025)));
    let reasons: Vec<&str> = said.lines().map(|line| line.rsplit(": ").next().unwrap()).collect();
    assert_eq!(
        reasons,
        ["File name too long", "No such file or directory", "Is a directory", "Not a directory"]
    );

    for (version, (paths, hint)) in (2..).zip([
        (["a", "a/b"], "a is a file, and a folder"),
        (["a/../b", "c"], ". or .."),
        (["a\0", "b"], "control"),
    ]) {
        write_version(&place, version, &paths.map(String::from));
        let (code, said) = place.run("seekfs mount odd other");
        assert!(code == 4 && said.contains(hint), "{code} {said}");
        wait_until("the mount that follows has seen it", || mount.log().contains(hint));
        assert!(place.path("mnt/many/000001").exists());
    }
}

#[test]
#[ignore = "interop"]
fn a_mount_that_follows_never_goes_back_and_never_mixes() {
    const VERSIONS: u8 = 30;
    if !can_mount() {
        return;
    }
    let place = Place::new();
    let publish = |version: u8| {
        place.ok("rm -rf in");
        ["a", "dir/b", &format!("dir/only-{version}")]
            .iter()
            .for_each(|name| place.write(&format!("in/{name}"), vec![version; 300_000]));
        place.ok("seekfs publish in --ns data");
    };
    publish(1);
    let mount = place.start("mount data mnt --follow --cache-head-ttl 10ms");
    let (first, listing) =
        (File::open(place.path("mnt/a")).unwrap(), File::open(place.path("mnt/dir")).unwrap());
    let version_of = |name: &str| {
        let bytes = fs::read(place.path(name)).unwrap();
        assert!(bytes == vec![bytes[0]; 300_000], "{name} is a mixture");
        bytes[0]
    };
    let listed = || {
        let mut names: Vec<_> =
            fs::read_dir(place.path("mnt/dir")).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(names.len(), 2, "{names:?}");
        names.pop().unwrap().to_str().unwrap()["only-".len()..].parse::<u8>().unwrap()
    };
    // Before Linux 6.16, entries expire one by one.
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    let has_epochs = release.split('.').map_while(|part| part.parse::<u32>().ok()).take(2).ge([6, 16]);
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                let mut last = 0;
                while !is_done.load(Ordering::Relaxed) {
                    let seen = [last, version_of("mnt/a"), listed(), version_of("mnt/dir/b")];
                    assert!(seen.is_sorted() || !has_epochs, "{seen:?}");
                    last = seen[3];
                }
            });
        }
        let published = scope.spawn(|| {
            for version in 2..=VERSIONS {
                let new = place.path(&format!("mnt/dir/only-{version}"));
                assert!(!new.exists());
                publish(version);
                wait_until("a name that was not there is", || new.exists());
            }
        });
        let published = published.join();
        is_done.store(true, Ordering::Relaxed);
        published.unwrap();
    });
    // What was open is read only now, and changes nothing for others.
    let mut bytes = vec![0; 300_000];
    first.read_exact_at(&mut bytes, 0).unwrap();
    assert!(bytes == vec![1; 300_000]);
    let names: Vec<_> =
        Dir::new(listing).unwrap().map(|entry| entry.unwrap().file_name().to_owned()).collect();
    assert_eq!(names, [c".", c"..", c"b", c"only-1"]);
    assert!(!place.path("mnt/dir/only-1").exists());
    assert_eq!((version_of("mnt/dir/b"), listed()), (VERSIONS, VERSIONS));
    assert_eq!(mount.log(), "");
}

#[test]
#[ignore = "interop"]
fn a_listing_of_the_last_version_is_not_kept_for_the_next() {
    const FILES: usize = 1000;
    if !can_mount() {
        return;
    }
    let place = Place::new();
    let names = |version: u64| (0..FILES).map(|number| format!("{version}-{number:03}")).collect::<Vec<_>>();
    // These versions have no time, so the kernel cannot tell by that of the folder that it has changed.
    write_version(&place, 1, &names(1));
    let mount = place.start("mount odd mnt --follow --cache-head-ttl 10ms");
    let go_to = |version| {
        write_version(&place, version, &names(version));
        wait_until("it is shown", || place.path(&format!("mnt/{version}-000")).exists());
    };
    let open = || Dir::new(File::open(place.path("mnt")).unwrap()).unwrap();
    // Returns how many bytes the process has answered with.
    let list = |dir: &mut Dir, version| {
        let before = mount.written();
        dir.rewind();
        let listed = dir.skip(2).map(|entry| entry.unwrap().file_name().to_str().unwrap().to_string());
        assert!(listed.eq(names(version)), "it is not the listing of version {version}");
        (mount.written() - before) as usize
    };
    let is_kept = |version| wait_until("the kernel keeps the listing", || list(&mut open(), version) < FILES);

    // A name takes 32 bytes. With readdirplus it takes 160, and the kernel could keep its file beyond the version.
    assert!(list(&mut open(), 1) < 100 * FILES);
    is_kept(1);
    // Nobody has it open, and the second to open it is the first to read.
    go_to(2);
    let (mut first, mut second) = (open(), open());
    list(&mut second, 2);
    list(&mut first, 2);
    drop((first, second));
    is_kept(2);

    // Who has it open fills the kernel's listing with the last version again.
    let mut old = open();
    go_to(3);
    for _ in 0..2 {
        let mut new = open();
        list(&mut old, 2);
        list(&mut new, 3);
        assert!(!place.path("mnt/2-000").exists());
    }
    drop(old);
    is_kept(3);
}

#[test]
#[ignore = "interop"]
fn a_working_directory_goes_along_to_the_next_version() {
    if !can_mount() {
        return;
    }
    let place = Place::new();
    place.write("in/a/b/file", "one\n");
    place.write("in/stays", "");
    place.ok("seekfs publish in --ns data");
    let _mount = place.start("mount mnt --follow --cache-head-ttl 10ms");
    let inodes = || {
        ["a", "stays", "a/b/file"].map(|name| fs::metadata(place.path("mnt/data").join(name)).unwrap().ino())
    };
    let before = inodes();
    let said = place.ok(
        "cd mnt/data/a/b; cat file; echo two > ~/in/a/b/file; seekfs publish ~/in --ns data &> /dev/null
         until grep -q two ~/mnt/data/a/b/file; do sleep 0.01; done; cat file ../b/file; /bin/pwd -P | grep -o mnt.*",
    );
    assert_eq!(said, "one\ntwo\ntwo\nmnt/data/a/b\n");
    let after = inodes();
    assert!(before[..2] == after[..2] && before[2] != after[2]);
    assert_eq!(
        place.ok("seekfs publish in --ns later &> /dev/null; ls mnt; ls mnt/later"),
        "data\nlater\na\nstays\n"
    );
}

#[test]
#[ignore = "interop"]
fn the_kernel_reads_hot_files_by_itself() {
    if !can_mount() {
        return;
    }
    let place = Place::new();
    let bytes = body(1, (3 << 20) + 5);
    place.write("in/hot", &bytes);
    place.write("in/too-much", body(2, 3 << 20));
    place.ok("seekfs publish in --ns data");
    let mut mount =
        place.start("--log info mount data mnt --cache-l2-segment-path cache --cache-passthrough-gib 0.005");
    if !mount.said.contains("(passthrough)") {
        assert!(mount.said.contains("this process answers all reads: passthrough needs"), "{}", mount.said);
        return skip(mount.said.trim());
    }
    let read = |file: &File| {
        let mut read = vec![0; file.metadata().map_or(bytes.len(), |about| about.len() as usize)];
        let _unanswered = fadvise(file, 0, None, Advice::DontNeed);
        file.read_exact_at(&mut read, 0).map(|()| read)
    };
    let open = |name: &str| File::open(place.path("mnt").join(name)).unwrap();
    let held = open("hot");
    for name in ["hot", "hot", "too-much", "too-much", "too-much"] {
        read(&open(name)).unwrap();
    }
    wait_until("it is copied", || mount.log().contains("hot is hot"));
    // It is open through the process, so this one is, too: the kernel would refuse a mixture.
    assert!(read(&open("hot")).unwrap() == bytes);
    drop(held);
    // The kernel tells of a close later. The process writes no answers for a file that the kernel reads by itself.
    let mut passed = None;
    wait_until("the kernel reads it", || {
        let file = passed.insert(open("hot"));
        fadvise(&*file, 0, None, Advice::DontNeed).unwrap();
        let before = mount.written();
        assert!(read(file).unwrap() == bytes);
        let is_passed = mount.written() - before < 1 << 20;
        passed.take_if(|_| !is_passed);
        is_passed
    });
    let (second, other) = (open("hot"), open("too-much"));
    assert!(!mount.log().contains("too-much"));
    assert_eq!(place.ok("find cache -maxdepth 1 -type f -size +1"), "");
    mount.signal(Signal::KILL);
    mount.wait();
    assert!(read(&second).unwrap() == bytes && read(&other).is_err());
}

#[test]
#[ignore = "interop"]
fn a_copy_with_another_hash_is_not_passed_through() {
    if !can_mount() {
        return;
    }
    let place = Place::new();
    place.write("in/hot", body(1, 2 << 20));
    place.ok("seekfs publish in --ns data; cd store/namespaces/data; hash=$(sha256sum < ~/in/hot | cut -c-64); other=${hash//?/0}
        for file in files/hot/*; do mv $file ${file/$hash/$other}; done
        zcat manifests/v-1.json.gz | sed s/$hash/$other/g | gzip > new; mv new manifests/v-1.json.gz");
    let mount = place.start("mount data mnt --cache-l2-segment-path cache");
    if !mount.said.contains("(passthrough)") {
        return skip(mount.said.trim());
    }
    place.ok("cmp in/hot mnt/hot; cmp in/hot mnt/hot");
    wait_until("the copy is refused", || mount.log().contains("another hash"));
}

#[test]
#[ignore = "interop"]
fn what_cannot_be_mounted_is_refused_with_a_reason() {
    if !can_mount() {
        return;
    }
    let place = Place::new();
    place.write("in/a", "a");
    place.ok("seekfs publish in --ns data; mkdir 'a b' empty; ln -s 'a b' link");
    let mount = place.start("mount data link");
    for (arguments, code, hint) in [
        ("data 'a b'", 5, "is mounted already"),
        ("data link/ --detach", 5, "is mounted already"),
        ("data missing", 2, "no such directory"),
        ("data in", 2, "would hide \"a\""),
        ("data in/a", 2, "no directory"),
        ("empty --s3-endpoint empty", 2, "would hide the store"),
        ("other mnt", 1, "no namespace other"),
        ("other mnt --detach", 1, "no namespace other"),
        ("data mnt --version 9", 1, "no version v-9"),
        ("data mnt --version 1 --follow", 2, "cannot be used with"),
        ("mnt --version 1", 2, "of one namespace"),
        ("data mnt -o rw,folow", 2, "a similar argument exists: '--follow'"),
    ] {
        let (found, said) = place.run(&format!("seekfs mount {arguments}"));
        assert!(found == code && said.contains(hint), "{arguments}: {found} {said}");
    }
    mount.stop();
    assert_eq!(place.mounts(), [""; 0]);
}

#[test]
#[ignore = "interop"]
fn a_mount_in_the_background_does_not_need_the_directory_of_its_caller() {
    if !can_mount() {
        return;
    }
    let place = Place::new();
    place.write("in/a", body(1, 1 << 20));
    place.ok("seekfs publish in --ns data; mkdir caller; cd caller
        seekfs mount data ../mnt --detach --s3-endpoint ../store --cache-l2-segment-path ./../cache --log-file ../log");
    // Such a process would keep the file system of that directory from being unmounted.
    let caller = place.path("caller").canonicalize().unwrap();
    let is_there =
        |process: &fs::DirEntry| fs::read_link(process.path().join("cwd")).is_ok_and(|dir| dir == caller);
    assert_eq!(fs::read_dir("/proc").unwrap().flatten().filter(is_there).count(), 0);
    // Paths that were given from there do not lead through it.
    let said = place.run("rmdir caller; cmp in/a mnt/a; fusermount3 -u -z mnt; cat log");
    assert_eq!(said, (0, String::new()));
}

#[test]
#[ignore = "interop"]
fn mount_8_calls_it_by_another_name() {
    if !can_mount() {
        return;
    }
    let place = Place::new();
    place.write("in/a", "one\n");
    place.ok(&format!("seekfs publish in --ns data; echo two > in/a; seekfs publish in --ns data; mkdir sbin; ln -s {SEEKFS} sbin/mount.seekfs"));
    let mut stays = place.start_command(place.command(place.path("sbin/mount.seekfs")).args(["data", "mnt"]));
    assert_eq!(place.ok("cat mnt/a; fusermount3 -u mnt"), "two\n");
    assert_eq!(stays.wait(), Some(0));
    place.ok("sbin/mount.seekfs data mnt -s -n -o rw,nofail,x-systemd.automount,version=1,log_file=log");
    let (_, said) =
        place.run("cat mnt/a; grep -o \"data $PWD/mnt fuse.seekfs ro\" /proc/mounts | wc -l; touch mnt/b");
    assert_eq!(said, "one\n1\ntouch: cannot touch 'mnt/b': Read-only file system\n");
    place.ok("fusermount3 -u mnt");
    if place.run("unshare --mount true").0 != 0 {
        return skip("mount(8) itself is tried by root only");
    }
    // It looks in /sbin. Only these processes see another one there.
    place.write(
        "fstab",
        format!(
            "data {} seekfs version=1,s3-endpoint={} 0 0\n",
            place.path("mnt").display(),
            place.path("store").display()
        ),
    );
    let script =
        "mount --bind sbin /sbin; mkdir data; mount -t seekfs data mnt; cat mnt/a; umount mnt; rmdir data
        mount -a -T fstab; mount -a -T fstab; cat mnt/a; umount mnt";
    let said = place.ok(&format!("unshare --mount sh -ec '{script}' | grep -v 'seekfs shows'"));
    assert_eq!(said, "two\none\n");
}

#[test]
#[ignore = "interop"]
fn a_user_mounts_with_fusermount() {
    if !can_mount() || !is_root() {
        // Then all other tests do.
        return;
    }
    let place = Place::new();
    place.write("in/a", "one\n");
    if place.run("unshare --mount true").0 != 0 {
        return skip("this root may not have mounts of its own");
    }
    // A root that was never booted has none.
    if !Path::new("/etc/mtab").exists() {
        return skip("fusermount3 unmounts for no user without /etc/mtab: ln -s /proc/mounts /etc/mtab");
    }
    // Only these processes see a /dev/fuse that is for everybody, as most systems have it.
    let user = "setpriv --reuid 65534 --regid 65534 --clear-groups";
    let script = format!(
        "mkdir dev; mount -t tmpfs none dev; mknod -m 666 dev/fuse c 10 229; mount --bind dev/fuse /dev/fuse
         {user} ./seekfs mount data mnt --cache-l2-segment-path cache > first & until grep -s shows first; do sleep 0.01; done
         {user} cat mnt/a; kill -9 $!; wait $! || true
         {user} ./seekfs mount data mnt > said & until grep -qs shows said; do sleep 0.01; done
         {user} cat mnt/a; kill $!; wait $!; grep -c $PWD/mnt /proc/mounts || true"
    );
    place.write("script", script);
    place.ok(&format!("seekfs publish in --ns data; cp {SEEKFS} .; chown -R 65534 ."));
    let said = place.ok("unshare --mount bash -e script");
    for part in [
        "passthrough needs CAP_SYS_ADMIN",
        "\none\n",
        "whose process was gone has been removed",
        "\none\n0\n",
    ] {
        assert!(said.contains(part), "{part}: {said}");
    }
}

#[test]
#[ignore = "interop"]
fn a_server_mounts_by_itself_and_other_mounts_read_through_it() {
    if !can_mount() {
        return;
    }
    let (place, store) = Place::on_s3();
    let bytes = body(1, 3 << 20);
    place.write("in/a", &bytes);
    place.write("in/b", body(2, 3 << 20));
    place.ok("seekfs publish in --ns data; mkdir other");
    let mut config = File::create(place.path("seekfs.toml")).unwrap();
    writeln!(config, "cache.l2.segment_path = 'cache'\napi.tokens.data = 'secret'\n[[mount]]\nns = 'data'\npath = 'mnt'\nversion = 1").unwrap();
    let mut server = place.serve("--config seekfs.toml");
    assert!(server.next_line().contains("v-1 of data at"));
    place.ok("cmp in/a mnt/a");
    let mount = place.start("mount data other --config seekfs.toml");
    assert!(mount.said.contains(&format!("it reads through http://{}", server.address())), "{}", mount.said);
    store.take_requests();
    assert!(server.ask("GET /blob?ns=data&path=a", &["Authorization: Bearer secret"], b"").body == bytes);
    place.ok("cmp in/a other/a");
    assert_eq!(store.take_requests().iter().find(|request| request.contains("/files/")), None);
    server.stop();
    assert_eq!(place.mounts().iter().map(Path::new).collect::<Vec<_>>(), [place.path("other")]);
    place.ok("cmp in/b other/b");
    assert!(mount.log().contains("left out for a minute"));
}

#[test]
#[ignore = "interop"]
fn a_query_for_one_column_leaves_the_others_in_their_directory() {
    if !can_mount() {
        return;
    }
    let (place, bytes) = (Place::new(), body(1, 16 << 20));
    place.write("in/table", &bytes);
    place.ok("seekfs publish in --ns data");
    let mount = place.start("mount data mnt");
    let (file, before, mut piece) =
        (File::open(place.path("mnt/table")).unwrap(), mount.bytes_read(), [0; 8]);
    for at in (1..16).map(|row_group| row_group << 20) {
        file.read_exact_at(&mut piece, at as u64).unwrap();
        assert_eq!(piece, bytes[at..at + 8]);
    }
    let read_kib = (mount.bytes_read() - before) >> 10;
    assert!((15 * 64..4096).contains(&read_kib), "{read_kib} KiB for 15 extents");
}
