//! `GET /v1/topic-settings`: the settings that a topic can have, from which the console builds its forms.

use axum::Json;
use proglog_node::meta::{SETTINGS, Setting, Values};
use serde::Serialize;

#[derive(Serialize)]
pub(super) struct SettingCatalog {
    settings: Vec<SettingDescription>,
}

#[derive(Serialize)]
struct SettingDescription {
    name: &'static str,
    default: &'static str,
    description: &'static str,
    /// Its usual values; empty for a number or free text.
    choices: Vec<String>,
    /// False for a setting that is accepted only because Kafka has it.
    has_effect: bool,
}

fn describe(setting: &Setting) -> SettingDescription {
    let each = |words: &[&str]| words.iter().map(|word| word.to_string()).collect::<Vec<_>>();
    SettingDescription {
        name: setting.name,
        default: setting.default,
        description: setting.about,
        choices: match setting.values {
            Values::Truth => each(&["false", "true"]),
            Values::OneOf(words) => each(words),
            Values::SomeOf(words) => [each(words), vec![words.join(",")]].concat(),
            Values::Int(..)
            | Values::Long(_)
            | Values::Share
            | Values::Replicas
            | Values::Text
            | Values::ColumnTypes => Vec::new(),
        },
        has_effect: !setting.about.starts_with("It has no effect"),
    }
}

pub(super) async fn list() -> Json<SettingCatalog> {
    Json(SettingCatalog { settings: SETTINGS.iter().map(describe).collect() })
}
