//! A node's settings for principals: the names that a certificate gets, and the super users.

use std::collections::BTreeSet;

use proglog_wire::tls::CertificateIdentity;

use super::caller::{Caller, Proof};
use super::mapping::MappingRules;
use super::names::{ANONYMOUS, KAFKA_ANONYMOUS, is_claimable, is_short_name, spelling_warning};

/// Kafka's `ssl.principal.mapping.rules` and `super.users`.
#[derive(Clone, Debug, Default)]
pub struct PrincipalOptions {
    mapping: Option<MappingRules>,
    super_users: BTreeSet<String>,
}

impl PrincipalOptions {
    /// Reads the two settings. A blank one is not set.
    ///
    /// # Errors
    /// If one is invalid. The message names its flag.
    pub fn parse(mapping_rules: &str, super_users: &str) -> Result<PrincipalOptions, String> {
        let mapping = (!mapping_rules.trim().is_empty()).then(|| MappingRules::parse(mapping_rules));
        let mapping =
            mapping.transpose().map_err(|reason| format!("--ssl-principal-mapping-rules: {reason}"))?;
        let entries = super_users.split(';').map(str::trim).filter(|entry| !entry.is_empty());
        Ok(PrincipalOptions {
            mapping,
            super_users: entries.map(parse_super_user).collect::<Result<_, _>>()?,
        })
    }

    pub(crate) fn is_super_user(&self, name: &str) -> bool {
        self.super_users.contains(name)
    }

    /// A warning if this looks like a misspelt subject. Mapping rules can produce any spelling.
    pub(crate) fn spelling_warning(&self, principal: &str) -> Option<String> {
        spelling_warning(principal).filter(|_| self.mapping.is_none())
    }

    pub(crate) fn super_users(&self) -> &BTreeSet<String> {
        &self.super_users
    }

    /// The caller with the names of its certificate, or why that has none.
    pub(crate) fn identify(
        &self,
        caller: &Caller,
        certificate: &CertificateIdentity,
    ) -> Result<Caller, &'static str> {
        let CertificateIdentity { subject, common_names, legacy_name, expires_ms, .. } = certificate;
        let (kafka_name, short_name) = match &self.mapping {
            // A short name would merge the subjects that the rules keep apart.
            Some(rules) => (
                rules
                    .apply(subject)
                    .ok_or("no rule of --ssl-principal-mapping-rules matches the certificate's subject")?,
                None,
            ),
            None => (
                subject.clone(),
                legacy_name.clone().filter(|name| common_names.len() <= 1 && is_short_name(name)),
            ),
        };
        let mut kafka_name = Some(kafka_name).filter(|name| is_claimable(name));
        // Subjects of other organizations may have the same common name.
        let whole_name = short_name.as_deref().filter(|name| subject.strip_prefix("CN=") == Some(*name));
        let is_super_user =
            kafka_name.as_deref().into_iter().chain(whole_name).any(|name| self.is_super_user(name));
        let principal = short_name
            .or_else(|| kafka_name.take())
            .ok_or("the certificate's principal is empty, too long or reserved, or has control characters")?;
        let mut named = caller.named(&principal, Proof::Certificate { expires_ms: *expires_ms });
        named.subject = kafka_name;
        named.logged_subject = Some(format!("{subject:.1024}"));
        named.is_super_user = is_super_user;
        let others: BTreeSet<&String> = common_names
            .iter()
            .chain(legacy_name)
            .chain([subject])
            .filter(|other| is_claimable(other) && named.names().all(|name| name != other.as_str()))
            .collect();
        named.deny_only_names = others.into_iter().cloned().collect();
        Ok(named)
    }
}

fn parse_super_user(entry: &str) -> Result<String, String> {
    match entry.strip_prefix("User:") {
        Some(ANONYMOUS | KAFKA_ANONYMOUS) => Ok(ANONYMOUS.to_string()),
        Some(name)
            if is_claimable(name)
                && name.trim() == name
                && !name.ends_with('*')
                && !name.contains("User:") =>
        {
            Ok(name.to_string())
        }
        _ => Err(format!(
            "--super-users: {entry:?}: expected User:NAME with a whole name, separated by semicolons"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Action, Policy, Resource, Rules};
    use super::*;

    const BY_UNIT: &str = "RULE:^CN=(.*),OU=Apps$/$1/L,DEFAULT";

    fn identify(rules: &str, subject: &str, common_names: &[&str]) -> Option<Caller> {
        let certificate = CertificateIdentity {
            subject: subject.to_string(),
            common_names: common_names.iter().map(|name| name.to_string()).collect(),
            legacy_name: Some(common_names.first().unwrap_or(&"san.test").to_string()),
            expires_ms: 0,
        };
        let caller = Caller::anonymous(([127, 0, 0, 1], 1).into());
        PrincipalOptions::parse(rules, "User:root;User:san.test;User:CN=ops,O=A")
            .unwrap()
            .identify(&caller, &certificate)
            .ok()
    }

    #[test]
    fn a_short_name_counts_only_where_it_is_unambiguous() {
        let cases: [(&str, &str, &[&str], &str); 11] = [
            ("", "CN=shop,O=A", &["shop"], "CN=shop,O=A shop"),
            ("", "", &[], "san.test"),
            ("", "CN=shop,CN=Users", &["Users", "shop"], "CN=shop,CN=Users"),
            ("", "CN=anonymous", &["anonymous"], "CN=anonymous"),
            ("", "CN=*", &["*"], "CN=*"),
            ("", r"CN=CN\=root", &["CN=root"], r"CN=CN\=root"),
            (BY_UNIT, "CN=Shop,OU=Apps", &["Shop"], "shop"),
            (BY_UNIT, "CN=shop,OU=Guests", &["shop"], "CN=shop,OU=Guests"),
            (BY_UNIT, "CN=Anonymous,OU=Apps", &["Anonymous"], ""),
            (BY_UNIT, "CN=*,OU=Apps", &["*"], ""),
            ("RULE:^O=(.*)$/$1/", "CN=shop", &["shop"], ""),
        ];
        for (rules, subject, common_names, expected) in cases {
            let caller = identify(rules, subject, common_names);
            let names: Vec<&str> = caller.iter().flat_map(Caller::names).collect();
            assert_eq!(names.join(" "), expected, "{subject}");
        }
    }

    #[test]
    fn a_deny_under_any_name_wins() {
        let caller = identify("RULE:^CN=shop,.*$/app/", "CN=shop,CN=Users", &["Users", "shop"]).unwrap();
        let allows = |policy: String| {
            let rules: Rules = Policy::parse(&policy).unwrap().rules.iter().collect();
            rules.allow(caller.asking(), Action::Produce.into(), Resource::topic("t"))
        };
        for name in ["app", "shop", "Users", "CN=shop,CN=Users", "other"] {
            assert_eq!(allows(format!("p, {name}, t, produce")), name == "app", "{name}");
            assert_eq!(
                allows(format!("p, app, t, admin\np, {name}, t, produce, deny")),
                name == "other",
                "{name}"
            );
        }
        let user = caller.named("ann", Proof::Missing);
        assert!(user.names().eq(["ann"]) && user.deny_only_names.is_empty());
    }

    #[test]
    fn fuzz_super_users() {
        let valid = "User:CN=a,O=b c; User:ANONYMOUS;";
        let options = PrincipalOptions::parse("", valid).unwrap();
        assert!(options.is_super_user("CN=a,O=b c") && options.is_super_user(ANONYMOUS));
        for invalid in ["root", "Group:a", "User:", "User:*", "User:a,User:b"] {
            assert!(PrincipalOptions::parse("", invalid).is_err(), "{invalid}");
        }
        lsfs_proof::fuzz_target(&[valid], |input| {
            let options = PrincipalOptions::parse("", &String::from_utf8_lossy(input)).unwrap_or_default();
            assert!(!options.is_super_user("") && !options.is_super_user("*"));
        });
    }

    #[test]
    fn a_short_name_makes_a_super_user_only_if_it_is_the_whole_subject() {
        let cases: [(&str, &str, &[&str], bool); 6] = [
            ("", "CN=root", &["root"], true),
            ("", "CN=root,O=Other", &["root"], false),
            ("", "CN=ops,O=A", &["ops"], true),
            ("", "", &[], false),
            (BY_UNIT, "CN=Root,OU=Apps", &["Root"], true),
            (BY_UNIT, "CN=root", &["root"], false),
        ];
        for (rules, subject, common_names, expected) in cases {
            assert_eq!(identify(rules, subject, common_names).unwrap().is_super_user, expected, "{subject}");
        }
    }
}
