//! How a store is named and reached: URLs, profiles, keys that expire, refusals and throttling.

use std::io::Read;
use std::process::Stdio;

use crate::s3_server::KEYS;
use crate::store::Fault;
use crate::support::{Place, SEEKFS, wait_until};

const WITHOUT_KEYS: &str = "unset AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY";

#[test]
fn all_spellings_name_the_same_store() {
    let (place, line) = Place::on_s3();
    place.ok("echo one > a; seekfs publish a -n data --store s3://raw/team/a; test -f store/raw/team/a/namespaces/data/HEAD");
    place.write(".aws/config", format!("[profile lab]\nendpoint_url = {}\nregion = eu-north-1", line.url));
    place.write(
        ".aws/credentials",
        format!("[lab]\naws_access_key_id = {}\naws_secret_access_key = {}", KEYS.0, KEYS.1),
    );
    let environment = format!(
        "{WITHOUT_KEYS} SEEKFS_S3_ENDPOINT; export AWS_PROFILE=lab AWS_SESSION_TOKEN=foreign SSL_CERT_FILE=a SSL_CERT_DIR=mnt"
    );
    let whole = format!("--store {}/raw/team/a/", line.url);
    for store in
        ["--store s3://raw/team/a", "--s3-endpoint s3://raw/team/a", "--s3-bucket raw/team/a", &whole]
    {
        assert_eq!(place.ok(&format!("{environment}; seekfs cat a -n data {store}")), "one\n");
        assert!(line.last_head().contains("/eu-north-1/s3/") && !line.last_head().contains("foreign"));
    }
    assert!(
        place
            .run(&format!("{WITHOUT_KEYS}; AWS_PROFILE=lap seekfs ls"))
            .1
            .contains("there is no profile lap")
    );
    assert!(place.run("AWS_CA_BUNDLE=a seekfs ls").1.contains("has no certificates"));
    for proxy in ["HTTP_PROXY", "AWS_PROXY_URL"] {
        place.ok(&format!("{proxy}={} seekfs ls", line.url));
        assert!(line.last_head().starts_with("GET http://"), "{proxy}");
    }
}

#[test]
fn keys_are_renewed_while_a_server_runs() {
    let (place, line) = Place::on_s3();
    place.ok("echo one > a; seekfs publish a -n data");
    place.write(".aws/config", "[profile program]\ncredential_process = cat keys");
    for profile in ["default", "program"] {
        let issue = |token: &str| {
            let ((id, secret), end) = (KEYS, jiff::Timestamp::now() + jiff::SignedDuration::from_secs(2));
            let keys = serde_json::json!({"AccessKeyId": id, "SecretAccessKey": secret, "SessionToken": token, "Expiration": end.to_string()});
            place.write("keys", keys.to_string());
            place.write(".aws/credentials", format!("[default]\naws_access_key_id={id}\naws_secret_access_key={secret}\naws_session_token={token}"));
        };
        issue("first");
        let mut command = place.command(SEEKFS);
        command
            .env_remove("AWS_ACCESS_KEY_ID")
            .env_remove("AWS_SECRET_ACCESS_KEY")
            .env("AWS_PROFILE", profile);
        let server = place.start_command(command.args([
            "serve",
            "--api-listen",
            "127.0.0.1:0",
            "--cache-head-ttl",
            "0s",
        ]));
        for token in ["first", "second"] {
            issue(token);
            wait_until(token, || {
                server.get("/data/a").status == 200 && line.last_head().contains(&format!("-token: {token}"))
            });
        }
    }
}

#[test]
fn a_refusal_names_the_setting_that_is_wrong() {
    let (place, line) = Place::on_s3();
    place.write("a", "");
    for (status, code, hint) in [
        (404, "NoSuchBucket", "has no such bucket: http://"),
        (301, "PermanentRedirect", "set AWS_REGION=eu-west-1"),
        (400, "AuthorizationHeaderMalformed", "set AWS_REGION=eu-west-1"),
        (403, "InvalidAccessKeyId", "does not know the access key"),
        (403, "SignatureDoesNotMatch", "another secret key"),
        (400, "ExpiredToken", "have expired"),
    ] {
        line.set(Fault::Refusing(status, code));
        for command in ["ls -n data", "publish a -n data", "mount s3://raw mnt"] {
            let (exit, said) = place.run(&format!("seekfs {command}"));
            assert!(exit == 3 && said.matches(hint).count() == 1 && !said.contains('<'), "{command}: {said}");
            assert_eq!(line.take_requests().len(), 1, "{command}: {said}");
        }
    }
}

#[test]
fn throttling_is_waited_out() {
    let (place, line) = Place::on_s3();
    place.write("a", "");
    line.set(Fault::Refusing(503, "SlowDown"));
    let mut publish = place
        .command(SEEKFS)
        .args(["publish", "a", "-n", "data", "-q"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let (mut attempts, mut said) = (Vec::new(), String::new());
    wait_until("it has asked more often than after other errors", || {
        attempts.extend(line.take_requests());
        attempts.len() > 3
    });
    line.set(Fault::None);
    publish.stdout.take().unwrap().read_to_string(&mut said).unwrap();
    assert!(publish.wait().unwrap().success() && said == "v-1\n");
}
