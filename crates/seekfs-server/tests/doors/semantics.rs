//! The examples of docs/semantics.md, run in their order in one shell.

use crate::support::{Place, can_mount};

#[test]
#[ignore = "interop"]
fn the_examples_do_what_they_show() {
    if !can_mount() {
        return;
    }
    let document = include_str!("../../../../docs/semantics.md");
    let blocks = document.split("```console\n").skip(1).map(|block| block.split("```").next().unwrap());
    let shown: String = blocks.collect();
    let commands = shown.lines().filter_map(|line| line.strip_prefix("$ "));
    let script: String =
        commands.map(|line| format!("echo '$ {}'\n{line}\n", line.replace('\'', "'\\''"))).collect();
    let place = Place::new();
    place.ok("mkdir store; rmdir mnt");
    let server = place.serve("--cache-head-ttl 0s");
    let (_, printed) = place.run(&format!("set +e; S3=http://{}\n{script}", server.address()));
    // Three dots stand for any text in a line.
    let fits = |(shown, printed): &(&str, &str)| match shown.split_once("...") {
        Some((before, rest)) => {
            printed.starts_with(before) && rest.split("...").all(|part| printed.contains(part))
        }
        None => shown == printed,
    };
    assert_eq!(
        shown.lines().zip(printed.lines().map(str::trim_end)).find(|pair| !fits(pair)),
        None,
        "{printed}"
    );
    assert!(shown.lines().count() == printed.lines().count() && shown.lines().count() > 50, "{printed}");
    assert_eq!(place.mounts(), [""; 0]);
}
