//! A setting of topics, and the values that it takes in Kafka's spellings.

use proglog_table::{COLUMNS_MAX, format_types, parse_types};

/// A setting that topics can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Setting {
    /// Kafka's name for it.
    pub name: &'static str,
    /// Its value in topics that do not set it.
    pub default: &'static str,
    #[doc(hidden)]
    pub values: Values,
    /// Kafka's name for that default among the settings of a broker; empty if it has none.
    #[doc(hidden)]
    pub broker_name: &'static str,
    /// What it does here.
    #[doc(hidden)]
    pub about: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Values {
    /// A whole number of this range, which has 32 bits in Kafka.
    Int(i64, i64),
    /// A whole number from this one on.
    Long(i64),
    Truth,
    /// One of these words.
    OneOf(&'static [&'static str]),
    /// Any of these words, with commas between them.
    SomeOf(&'static [&'static str]),
    /// A decimal number from 0 to 1.
    Share,
    /// `*`, or pairs of a partition and a node.
    Replicas,
    /// One line.
    Text,
    /// Pairs of a field and the type of its column.
    ColumnTypes,
}

/// Why a setting was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingFault {
    /// There is no such setting.
    #[error("there is no setting {name:?}{}", nearest.map_or(String::new(), |nearest| format!("; the nearest is {nearest}")))]
    Unknown {
        /// As it was given.
        name: String,
        /// A known one that is spelled nearly like it.
        nearest: Option<&'static str>,
    },
    /// The value is impossible, or would change a promise.
    #[error("{name} cannot be {value:?}: it is {expected}")]
    Value {
        /// The setting.
        name: &'static str,
        /// As it was given.
        value: String,
        /// What it can be.
        expected: String,
    },
}

impl Setting {
    /// Checks a value.
    ///
    /// # Errors
    /// [`SettingFault::Value`].
    pub fn check(&self, value: &str) -> Result<(), SettingFault> {
        self.normal(value).map(drop)
    }

    /// A value in its usual spelling.
    #[doc(hidden)]
    pub fn normal(&self, value: &str) -> Result<String, SettingFault> {
        self.values.normal(value.trim()).ok_or_else(|| self.refuse(value, self.values.expected()))
    }

    pub(super) fn refuse(&self, value: &str, expected: String) -> SettingFault {
        SettingFault::Value { name: self.name, value: value.chars().take(200).collect(), expected }
    }
}

/// The words of a list, each once.
pub fn words_of(list: &str) -> Vec<&str> {
    let (mut seen, has_any) = (std::collections::BTreeSet::new(), !list.trim().is_empty());
    list.split(',').map(str::trim).filter(|word| has_any && seen.insert(*word)).collect()
}

impl Values {
    pub fn is_list(self) -> bool {
        matches!(self, Values::SomeOf(_) | Values::Replicas)
    }

    pub(super) fn normal(self, value: &str) -> Option<String> {
        let list = |fits: &dyn Fn(&str) -> bool| {
            Some(words_of(value))
                .filter(|words| words.iter().all(|word| fits(word)))
                .map(|words| words.join(","))
        };
        let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        match self {
            Values::Int(least, most) => value
                .parse::<i64>()
                .ok()
                .filter(|number| (least..=most).contains(number))
                .map(|number| number.to_string()),
            Values::Long(least) => Values::Int(least, i64::MAX).normal(value),
            Values::Truth => Values::OneOf(&["false", "true"]).normal(&value.to_ascii_lowercase()),
            Values::OneOf(words) => words.contains(&value).then(|| value.to_string()),
            Values::SomeOf(words) => list(&|word| words.contains(&word)),
            Values::Share => {
                // Java's numbers may end with their type.
                let share: f64 = value.strip_suffix(['d', 'D', 'f', 'F']).unwrap_or(value).parse().ok()?;
                (0.0..=1.0).contains(&share).then(|| format!("{share:?}"))
            }
            Values::Text => (!value.contains(char::is_control)).then(|| value.to_string()),
            Values::ColumnTypes => parse_types(value)
                .ok()
                .filter(|types| types.len() <= COLUMNS_MAX)
                .map(|types| format_types(&types)),
            Values::Replicas => list(&|word| {
                value == "*"
                    || word
                        .split_once(':')
                        .is_some_and(|(partition, node)| is_number(partition) && is_number(node))
            }),
        }
    }

    fn expected(self) -> String {
        match self {
            Values::Int(least, most) => format!("a whole number from {least} to {most}"),
            Values::Long(least) => Values::Int(least, i64::MAX).expected(),
            Values::Truth => "false or true".to_string(),
            Values::OneOf(words) => words.join(" or "),
            Values::SomeOf(words) => format!("{}, or both", words.join(" or ")),
            Values::Share => "a number from 0 to 1".to_string(),
            Values::Replicas => "*, or a list of PARTITION:NODE".to_string(),
            Values::Text => "one line of text".to_string(),
            Values::ColumnTypes => format!(
                "a list of at most {COLUMNS_MAX} different FIELD=TYPE, with the types boolean, long, double, decimal(P,S), string, json, \
                 binary, date, time, timestamp and timestamptz"
            ),
        }
    }
}
