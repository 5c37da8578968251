//! A partition as an argument.

/// `TOPIC/NUMBER`
#[derive(Clone, Debug)]
pub(super) struct PartitionArg {
    pub(super) topic: String,
    pub(super) number: u32,
}

impl std::str::FromStr for PartitionArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let expected = || "expected TOPIC/NUMBER, such as orders/0".to_string();
        let (topic, number) = text.rsplit_once('/').ok_or_else(expected)?;
        let number = number.parse().map_err(|_| expected())?;
        Ok(PartitionArg { topic: topic.to_string(), number })
    }
}

#[cfg(test)]
mod tests {
    use proglog_node::meta::Setting;

    use super::*;
    use crate::cli::{address, produce, schema, tables, topic};

    /// Headers, schema references, column types, topic settings and advertised addresses.
    fn check_other_arguments(text: &str) {
        if let Ok((name, value)) = produce::header(text) {
            assert_eq!(&value.unwrap()[..], &text.as_bytes()[name.len() + 1..]);
        }
        if let Ok(parsed) = schema::reference(text) {
            let printed = format!("{}={}:{}", parsed.name, parsed.subject, parsed.version);
            assert_eq!(schema::reference(&printed), Ok(parsed));
        }
        if let Ok((field, Some(column_type))) = tables::typed(text) {
            let printed = format!("{field}={column_type}");
            assert_eq!(tables::typed(&printed), Ok((field, Some(column_type))));
        }
        if let Ok((name, value)) = topic::setting(text)
            && let Ok(setting) = Setting::of(&name)
            && let Ok(normal) = setting.normal(&value)
        {
            assert_eq!(setting.normal(&normal).unwrap(), normal);
        }
        if let Ok((host, port)) = address::advertised("--advertise-addr", text, 9092) {
            assert!(port != 0 && text.contains(host.as_str()));
        }
    }

    #[test]
    fn fuzz_two_part_arguments() {
        let seeds = [
            "orders/0",
            "a/b/4294967295",
            "a.proto=common:3",
            "amount=decimal(38, 2)",
            "at=timestamptz",
            "retention.ms=7d",
            "retention.bytes=1.5GiB",
            "cleanup.policy=[Compact, delete]",
            "min.cleanable.dirty.ratio=0.5f",
            "leader.replication.throttled.replicas=0:1,1:2",
            "[::1]:9092",
        ];
        // Each unknown setting is compared with all known names, which is slow without optimisation.
        let rounds = lsfs_proof::budget("PROGLOG_FUZZ_ROUNDS", 2000, 40_000);
        lsfs_proof::fuzz_with_rounds(&seeds, rounds, |input| {
            let text: &str = &String::from_utf8_lossy(input);
            check_other_arguments(text);
            let Ok(parsed) = text.parse::<PartitionArg>() else { return };
            let again: PartitionArg = format!("{}/{}", parsed.topic, parsed.number).parse().unwrap();
            assert_eq!((again.topic, again.number), (parsed.topic, parsed.number));
        });
    }
}
