//! Fuzz target for policy files and SCRAM messages. Each parser sees every input.

use proglog_wire::scram::{First, Hash, ITERATIONS};

use super::{Policy, Rule};

const POLICY: &str = "\u{FEFF}# shop\r\np, root, *, admin\np, \"Doe, J.\", group:ü*, consume@::1, deny\n\
    p, CN=a\\, b,O=c, t, produce\np, User:a, cluster, create\np, *, transaction:t, produce,";

fn check_policy(text: &str) {
    let Ok(policy) = Policy::parse(text) else { return };
    for rule in policy.rules {
        // The metadata log stores an ACL as these strings.
        let stored = Rule::parse(&rule.principal, &rule.resource(), &rule.action(), rule.denies);
        assert_eq!(stored, Ok(vec![rule]));
    }
}

#[test]
fn policies_and_scram_messages() {
    let (hash, first) = (Hash::Sha256, First::new("user", "client".to_string()));
    let challenge = first.challenge("server", b"salt", ITERATIONS);
    let (answer, _) = first.prove(hash, "pencil", &challenge).unwrap();
    let (signed, _) = answer.rsplit_once(",p=").unwrap();
    let (_, keys) = hash.derive("pencil", b"salt", ITERATIONS);
    // No nonce of a challenge has a comma, so this client stops before the slow key derivation.
    let other_client = First::new("user", ",".to_string());
    Policy::parse(POLICY).unwrap();

    let seeds = [POLICY.to_string(), first.message(), challenge.clone(), answer.clone()];
    lsfs_proof::fuzz_target(&seeds, |input| {
        let text: &str = &String::from_utf8_lossy(input);
        check_policy(text);
        assert!(First::read(text).is_none_or(|read| read.message() == text));
        assert_eq!(other_client.prove(hash, "pencil", text), None);
        if first.check(hash, &keys, &challenge, text).is_some() {
            assert_eq!(text.rsplit_once(",p=").unwrap().0, signed, "a proof fits only its own message");
        }
    });
}
