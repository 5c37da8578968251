//! Subjects in ACLs, mapping rules, super users, and user names.

use serde_json::{Value, json};

use super::identities::issue;
use super::{ADMIN, ROOT, Site, TLS, wait};
use crate::command::text;
use crate::kafka::operators::{SALTED, set_password};

#[test]
fn an_acl_on_a_subject_holds_and_no_common_name_poses_as_another_principal() {
    let site = Site::new();
    site.write(
        "policy.csv",
        "p, CN=root, *, admin\np, CN=app,O=shop, default, produce\np, anonymous, default, produce",
    );
    let serving = site.serve("one", &format!("{TLS} --acl-policy-file policy.csv"));
    let root = format!("{ROOT} --server {}", serving.server);
    let produce = format!("produce default {}", root.replace("root", "client"));
    for name in ["anonymous", "*", "CN=root", "CN=app,O=shop"] {
        issue(&site, "client", Some(name), (2001, 2202));
        site.fails(&produce, "TOPIC_AUTHORIZATION_FAILED");
    }
    issue(&site, "client", Some("app"), (2001, 2202));
    for name in ["app", "User:CN=app,O=shop"] {
        site.ok(&produce);
        site.ok(&format!("acl add {name} default produce --deny {root}"));
        site.fails(&produce, "TOPIC_AUTHORIZATION_FAILED");
        site.ok(&format!("acl remove {name} default produce --deny {root}"));
    }
    for name in ["root", "CN=root"] {
        site.fails(&format!("acl add {name} cluster admin --deny {root}"), "could not change rules any more");
    }
}

#[test]
fn a_mapped_super_user_needs_no_acl_and_an_unmapped_subject_is_rejected() {
    let site = Site::new();
    let flags =
        format!("{TLS} --ssl-principal-mapping-rules RULE:^CN=(r.*)$/$1/U --super-users User:ROOT;User:ops");
    let serving = site.serve("one", &flags);
    let root = format!("{ROOT} --server {}", serving.server);
    assert!(!site.works(&format!("topic list {}", root.replace("root", "shop"))));
    site.wait_for_log("one", "no rule of --ssl-principal-mapping-rules matches");

    let long = format!("CN=a{}", ",OU=unit".repeat(100));
    site.ok(&format!("acl add {long} default produce {root}"));
    site.ok(&format!("acl add * * admin --deny {root}"));
    site.ok(&format!("produce default {root}"));
    site.fails(&format!("topic delete _audit {root}"), "not allowed");
    assert!(text(&site.run(&format!("user add ops {root}")).stderr).contains("super user"));
    site.wait_for_event(&root, &json!({"event": "acl.change", "principal": "ROOT"}));
    drop(serving);
    let serving = site.serve("one", &flags);
    assert!(site.ok(&format!("acl list {ROOT} --server {}", serving.server)).contains(&long));

    site.fails("serve --super-users root", "expected User:NAME");
    site.fails("serve --ssl-principal-mapping-rules RULE:x", "expected DEFAULT or RULE");
}

#[test]
fn any_user_name_logs_in_and_inherited_acls_are_reported() {
    let site = Site::new();
    site.write("policy.csv", ADMIN);
    let serving = site.serve("one", "--acl-policy-file policy.csv --super-users User:ANONYMOUS");
    let server = format!("--server {}", serving.server);
    for user in ["ann@example.test", "a,b=c/ü%2F?"] {
        site.write("token", &site.ok(&format!("user add {user} {server}")));
        site.ok(&format!("acl add {user} default produce {server}"));
        assert!(!site.ok(&format!("user add {user} --password-stdin --json {server}")).contains("warning"));
        for login in ["--token-file token".to_string(), format!("--user {user} --password-file input")] {
            site.ok(&format!("produce default {server} {login}"));
            site.fails(&format!("user list {server} {login}"), &format!("{user} is not allowed"));
        }
        assert!(!site.ok(&format!("user s3-key {user} {server}")).contains(['/', ',']));

        site.ok(&format!("user remove {user} {server}"));
        let acl = format!("p, {user}, topic:default, produce");
        let added: Value =
            serde_json::from_str(&site.ok(&format!("user add {user} --json {server}"))).unwrap();
        assert!(added["warning"].as_str().unwrap().contains(&acl));
        site.wait_for_log("one", &format!("the new user {user} inherits"));
        site.wait_for_event(&server, &json!({"event": "user.add", "inherited_acls": [acl]}));
    }
    for user in ["*", "User:root"] {
        site.fails(&format!("user add {user} {server}"), "the name of a user");
    }
}

#[tokio::test]
async fn the_status_names_a_user_that_inherits_acls_over_kafkas_protocol() {
    let site = Site::new();
    site.write("policy.csv", "p, anonymous, *, admin\n");
    let is_reported = |server: &str| {
        text(&site.run(&format!("status --server {server}")).stdout).contains("the same names: app")
    };
    let serving = site.serve("one", "--acl-policy-file policy.csv");
    site.ok(&format!("acl add app default produce --server {}", serving.server));
    assert_eq!(set_password(&serving.server, Some(SALTED)).await, "ok");
    assert!(!is_reported(&serving.server), "ACLs may come before their first user");
    assert_eq!(set_password(&serving.server, None).await, "ok");
    drop(serving);

    let serving = site.serve("one", "--acl-policy-file policy.csv");
    let server = serving.server.as_str();
    assert_eq!(set_password(server, Some(SALTED)).await, "ok");
    site.wait_for_log("one", "the new user app inherits");
    wait("the note", || is_reported(server));
    site.ok(&format!("acl remove app default produce --server {server}"));
    wait("the end of the note", || !is_reported(server));
}

#[test]
fn a_namesake_of_a_super_user_is_denied_and_the_log_has_its_subject() {
    let site = Site::new();
    site.write("policy.csv", "p, root, *, admin, deny\np, shop, *, admin");
    let serving = site.serve("one", &format!("{TLS} --acl-policy-file policy.csv --super-users User:root"));
    let produce = format!("produce default {ROOT} --server {}", serving.server);
    site.ok(&produce);
    issue(&site, "client", Some("root"), (2001, 2202));
    site.fails(&produce.replace("root", "client"), "TOPIC_AUTHORIZATION_FAILED");
    site.wait_for_log("one", "CN=root,O=shop");
}

#[test]
fn the_status_reports_misspelt_denies_and_unusable_files_while_they_last() {
    let site = Site::new();
    site.write("policy.csv", ADMIN);
    let serving = site.serve("one", &format!("{TLS} --acl-policy-file policy.csv"));
    let status = format!("status {ROOT} --server {}", serving.server);
    site.ok(&format!("topic list {ROOT} --server {}", serving.server));
    for (file, contents, finding) in [
        ("policy.csv", "p, root, *, admin\np, \"emailAddress=a@b,CN=a\", t, produce, deny", "The deny for"),
        ("policy.csv", "broken", "Changed files"),
        ("node.pem", "broken", "Changed files"),
    ] {
        let good = site.read(file);
        for (contents, is_reported) in [(contents, true), (good.as_str(), false)] {
            site.write(file, contents);
            wait(finding, || {
                let output = site.run(&status);
                output.status.success() && text(&output.stdout).contains(finding) == is_reported
            });
        }
    }
}
