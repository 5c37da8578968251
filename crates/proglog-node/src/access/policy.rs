//! Policy files: a rule in each line, as `p, PRINCIPAL, RESOURCE, ACTION[, deny]`.

use std::collections::BTreeSet;

use proglog_wire::scram::Hash;

use super::names::{is_distinguished_name, unescaped};
use super::rule::{RULES_MAX, Rule, RuleFault};

/// What a policy file says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    #[doc(hidden)]
    pub rules: BTreeSet<Rule>,
    /// The SHA-256 of its text.
    pub(crate) digest: Vec<u8>,
}

/// Why a text is no policy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PolicyFault {
    /// A line is no rule.
    #[error("line {0}: {1}")]
    Line(usize, RuleFault),
    /// It may be a file that is being written.
    #[error(
        "it has no ACL, which could allow everything to everybody; if that is meant, write the line `{NO_RULES}`"
    )]
    Empty,
    /// It is too long.
    #[error("it has {0} rules, and {RULES_MAX} are possible: use prefixes")]
    TooMany(usize),
}

/// The line by which a file says that it is meant to be without rules.
const NO_RULES: &str = "# no rules";

impl Policy {
    /// Reads the text of a file.
    ///
    /// # Errors
    /// If any line is wrong: without it, the others could allow too much.
    pub fn parse(text: &str) -> Result<Policy, PolicyFault> {
        let lines =
            text.trim_start_matches('\u{FEFF}').lines().flat_map(|line| line.split('\r')).map(str::trim);
        let mut rules = BTreeSet::new();
        for (number, line) in (1..).zip(lines.clone()).filter(|(_, line)| !line.starts_with('#')) {
            rules.extend(parse_line(line).map_err(|fault| PolicyFault::Line(number, fault))?);
        }
        match rules.len() {
            0 if !{ lines }.any(|line| line == NO_RULES) => Err(PolicyFault::Empty),
            count if count > RULES_MAX => Err(PolicyFault::TooMany(count)),
            _ => Ok(Policy { rules, digest: Hash::Sha256.of(text.as_bytes()) }),
        }
    }
}

/// If a line's principal is a distinguished name, which has commas and escapes of its own: that, and the later fields.
fn split_subject(line: &str) -> Option<(&str, &str)> {
    let text = line.strip_prefix('p')?.trim_start().strip_prefix(',')?.trim_start();
    let (subject, rest) = match text.strip_prefix('"') {
        Some(text) => {
            let (end, _) = unescaped(text).find(|(_, letter)| *letter == '"')?;
            (&text[..end], text[end + 1..].trim_start().strip_prefix(',')?)
        }
        None => {
            let (end, _) = unescaped(text)
                .find(|&(at, letter)| letter == ',' && !is_distinguished_name(&text[at + 1..]))?;
            (text[..end].trim_end(), &text[end + 1..])
        }
    };
    is_distinguished_name(subject.trim_start_matches("User:")).then_some((subject, rest))
}

fn split_fields(line: &str) -> Vec<&str> {
    let mut is_quoted = false;
    let fields = line.split(|letter| {
        is_quoted ^= letter == '"';
        letter == ',' && !is_quoted
    });
    fields.map(|field| field.trim().trim_matches('"')).collect()
}

fn parse_line(line: &str) -> Result<Vec<Rule>, RuleFault> {
    let fields = match split_subject(line) {
        Some((subject, rest)) => [vec!["p", subject], split_fields(rest)].concat(),
        None => split_fields(line),
    };
    match fields[..] {
        // Spreadsheets write empty cells.
        _ if fields.iter().all(|field| field.is_empty()) => Ok(Vec::new()),
        ["p", principal, resource, action] | ["p", principal, resource, action, "allow" | ""] => {
            Rule::parse(principal, resource, action, false)
        }
        ["p", principal, resource, action, "deny"] => Rule::parse(principal, resource, action, true),
        _ => Err(RuleFault(
            "expected `p, PRINCIPAL, RESOURCE, ACTION`, perhaps followed by `, deny`; write a certificate's subject as CN=shop,O=Example".to_string(),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Action::{Admin, Alter, Consume, Create, Delete, Describe, Produce};
    use super::super::Operation::{AlterConfigs, DescribeConfigs, Plain};
    use super::super::{Asking, Resource, Rules};
    use super::*;

    #[test]
    fn rules_allow_what_they_say_and_nothing_near_it() {
        let text = "\u{FEFF}# the shop\r\n\r\np, root, *, admin\np, shop, orders, produce,\np, report, orders-*, consume\n\
            p, report, topic:orders-secret, consume, deny\np, *, news, consume\np, *, vault*, admin, deny\n\
            p, anonymous, v*, consume\np, \"Doe, J.\", group:ü*, consume\np, User:all, *, produce\n\
            p, app, transaction:*, admin\np, *, transaction:pay-*, produce, deny\np, *, transaction:any, produce\np, bob, *, admin, deny";
        let rules: Rules = Policy::parse(text).unwrap().rules.iter().collect();
        let (topic, group) = (Resource::topic, Resource::group);
        let transaction = Resource::transactional_id;
        for (principal, action, resource, expected) in [
            ("root", Admin, Resource::CLUSTER, true),
            ("root", Delete, topic("orders"), true),
            ("root", Describe, topic("vault"), false),
            ("shop", Produce, topic("orders"), true),
            ("shop", Describe, topic("orders"), true),
            ("shop", Consume, topic("orders"), false),
            ("shop", Describe, group("orders"), false),
            ("shop", Produce, topic("orders-eu"), false),
            ("shop", Produce, topic("order"), false),
            ("shop", Produce, topic("*"), false),
            ("sho", Produce, topic("orders"), false),
            ("shop2", Produce, topic("orders"), false),
            ("report", Consume, topic("orders"), false),
            ("report", Consume, topic("orders-"), true),
            ("report", Consume, topic("orders-secret"), false),
            ("report", Describe, topic("orders-secret"), true),
            ("report", Consume, topic("orders-secrets"), true),
            ("anybody", Consume, topic("news"), true),
            ("anonymous", Consume, topic("news"), false),
            ("anonymous", Consume, topic("views"), true),
            ("anonymous", Consume, topic("vault"), false),
            ("Doe, J.", Consume, group("über"), true),
            ("all", Produce, topic("any"), true),
            ("all", Describe, Resource::CLUSTER, false),
            ("app", Produce, transaction("a"), true),
            ("bob", Produce, transaction("any"), false),
            ("app", Describe, Resource::CLUSTER, false),
            ("app", Produce, Resource::subject("a"), false),
            ("app", Produce, topic("a"), false),
            ("root", Produce, Resource::subject("pay-1"), true),
            ("root", Produce, transaction("a"), true),
            ("root", Produce, transaction("pay-1"), false),
            ("all", Produce, transaction("a"), false),
        ] {
            assert_eq!(
                rules.allow(Asking::new(principal, None), action.into(), resource),
                expected,
                "{principal} {action} {resource}"
            );
        }
        assert!(Rules::default().have_admin(Asking::new("anonymous", None)));
    }

    #[test]
    fn hosts_and_the_operations_of_kafka_give_no_more_than_they_say() {
        let text = "p, near, t, consume@10.0.0.1\np, far, t, admin\np, far, t, admin@0:0:0:0:0:0:0:1, deny\np, far, t, alter-configs, deny\n\
            p, tuner, t, alter-configs\np, maker, cluster, create\np, barred, cluster, create\np, barred, t, create, deny";
        let rules: Rules = Policy::parse(text).unwrap().rules.iter().collect();
        for (principal, host, operation, expected) in [
            ("near", "::ffff:10.0.0.1", Plain(Consume), true),
            ("near", "10.0.0.2", Plain(Describe), false),
            ("far", "::1", Plain(Consume), false),
            ("far", "::2", Plain(Alter), true),
            ("far", "::2", AlterConfigs, false),
            ("far", "::2", DescribeConfigs, true),
            ("tuner", "::1", DescribeConfigs, true),
            ("tuner", "::1", Plain(Alter), false),
            ("maker", "::1", Plain(Create), true),
            ("maker", "::1", Plain(Describe), false),
            ("barred", "::1", Plain(Create), false),
        ] {
            let allowed =
                rules.allow(Asking::new(principal, host.parse().ok()), operation, Resource::topic("t"));
            assert_eq!(allowed, expected, "{principal} {host} {operation}");
        }
        assert!(!rules.allow(Asking::new("maker", None), Plain(Describe), Resource::CLUSTER));
        assert_eq!(Policy::parse("p, a, *, create").unwrap().rules.len(), 1);
    }

    #[test]
    fn acls_keep_their_stored_order_and_name_limits() {
        let stored =
            ["topic:z", "group:y", "namespace:x", "cluster", "subject:*", "subject:w", "transaction:*"];
        let lines = stored.map(|resource| format!("p, a, {resource}, admin"));
        let policy = Policy::parse(&lines.join("\n")).unwrap();
        assert_eq!(policy.rules.iter().map(Rule::resource).collect::<Vec<_>>(), stored);
        assert_eq!(Rule::parse("a", "*", "admin", false).unwrap().len(), 4);

        for (label, limit) in [("group:", 255), ("subject:", 247), ("transaction:", 243)] {
            let longest = format!("{label}{}", "x".repeat(limit));
            assert_eq!(Rule::parse("a", &longest, "admin", false).unwrap()[0].resource(), longest);
            assert!(Rule::parse("a", &format!("{longest}x"), "admin", false).is_err(), "{label}");
        }
    }

    #[test]
    fn a_subject_keeps_its_commas_and_escapes_with_or_without_quotes() {
        let long = format!("CN=a{}", ",OU=unit".repeat(100));
        for subject in
            ["CN=a", r"CN=Doe\, J.,O=A B,2.5.4.5=#130131", r#"CN=\"a\,b\""#, r"CN=a\\", long.as_str()]
        {
            for written in [subject.to_string(), format!("User:{subject} "), format!("\"{subject}\"")] {
                let rules = parse_line(&format!("p, {written},group:O=b,consume,deny")).unwrap();
                assert_eq!(Ok(rules), Rule::parse(subject, "group:O=b", "consume", true));
            }
        }
        assert!(parse_line("p, CN=a, O=b, t, produce").is_err());
        assert!(parse_line(&format!("p, {long},{long}, t, produce")).is_err());
    }

    #[test]
    fn a_line_that_could_never_match_is_an_error() {
        for line in [
            "p, a, t",
            "g, a, t, produce",
            "p, , t, produce",
            "p, a*, t, produce",
            "p, a, , produce",
            "p, a, topic:, produce",
            "p, a, t*x, produce",
            "p, a, groups:g, consume",
            "p, a, group: g, consume",
            "p, a, group:g, produce",
            "p, a, transaction:, produce",
            "p, a, transaction:t, alter",
            "p, a, t, write",
            "p, a, t, produce@example.org",
            "p, a, t, idempotent-write",
            "p, a, t, produce, dny",
            "p, a\u{1b}, t, produce",
            "p, \"a, t, produce",
        ] {
            let parsed = Policy::parse(&format!("p, root, *, admin\n{line}"));
            assert!(matches!(parsed, Err(PolicyFault::Line(2, _))), "{line}: {parsed:?}");
        }
        assert_eq!(Policy::parse("# the shop\n"), Err(PolicyFault::Empty));
        assert!(Policy::parse("# no rules\n").unwrap().rules.is_empty());
    }
}
