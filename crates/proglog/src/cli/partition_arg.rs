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
