//! The settings that Amazon's tools share: variables, and the profiles in `~/.aws`.

use std::collections::BTreeMap;
use std::path::PathBuf;

/// A variable of the environment that is not empty.
pub(super) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

pub(super) fn is_yes(said: Option<String>) -> bool {
    said.is_some_and(|said| said == "1" || said.eq_ignore_ascii_case("true"))
}

type Section = BTreeMap<String, String>;

/// The settings of one profile, from both of its files.
#[derive(Default)]
pub(super) struct Profile {
    pub(super) name: String,
    /// `None` if no file has it.
    settings: Option<Section>,
}

impl Profile {
    /// The profile that the environment names, as its files have it now.
    pub(super) fn chosen() -> Profile {
        let name = variable("AWS_PROFILE").or_else(|| variable("AWS_DEFAULT_PROFILE"));
        Profile::named(name.as_deref().unwrap_or("default"))
    }

    pub(super) fn named(name: &str) -> Profile {
        let read = |named: &str, usual: &str| {
            let path = from_home(variable(named).as_deref().unwrap_or(usual));
            // A service may have no home, or no right to enter it.
            String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
        };
        let config = read("AWS_CONFIG_FILE", "~/.aws/config");
        Profile::parse(name, &config, &read("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials"))
    }

    fn parse(name: &str, config: &str, credentials: &str) -> Profile {
        let mut config = sections(config);
        let mut settings = config
            .remove(&format!("profile {name}"))
            .or_else(|| config.remove(name).filter(|_| name == "default"));
        if let Some(secrets) = sections(credentials).remove(name) {
            let settings = settings.get_or_insert_default();
            if secrets.contains_key("aws_access_key_id") {
                settings.remove("aws_session_token");
            }
            settings.extend(secrets);
        }
        if let Some(settings) = &mut settings
            && let Some(services) = settings.get("services")
        {
            settings.extend(config.remove(&format!("services {services}")).unwrap_or_default());
        }
        Profile { name: name.to_string(), settings }
    }

    /// Whether it was asked for by name, and no file has it.
    pub(super) fn is_missing(&self) -> bool {
        self.settings.is_none() && self.name != "default"
    }

    pub(super) fn get(&self, key: &str) -> Option<String> {
        self.settings.as_ref()?.get(key).filter(|value| !value.is_empty()).cloned()
    }

    pub(super) fn region(&self) -> String {
        let region = variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"));
        region.or_else(|| self.get("region")).unwrap_or_else(|| "us-east-1".to_string())
    }

    /// The server for `s3` or `sts`, unless it is Amazon's own.
    pub(super) fn endpoint(&self, service: &str) -> Option<String> {
        variable(if service == "s3" { "AWS_ENDPOINT_URL_S3" } else { "AWS_ENDPOINT_URL_STS" })
            .or_else(|| variable("AWS_ENDPOINT_URL"))
            .or_else(|| variable("AWS_ENDPOINT"))
            .or_else(|| self.get(&format!("{service}.endpoint_url")))
            .or_else(|| self.get("endpoint_url"))
    }

    pub(super) fn ca_bundle(&self) -> Option<PathBuf> {
        variable("AWS_CA_BUNDLE").or_else(|| self.get("ca_bundle")).map(|path| from_home(&path))
    }
}

/// A path that may begin with `~/`. A relative one stays right when a mount leaves its working directory.
pub(super) fn from_home(path: &str) -> PathBuf {
    static STARTED_IN: std::sync::LazyLock<PathBuf> =
        std::sync::LazyLock::new(|| std::env::current_dir().unwrap_or_default());

    match path.strip_prefix("~/").zip(std::env::home_dir()) {
        Some((rest, home)) => STARTED_IN.join(home).join(rest),
        None => STARTED_IN.join(path),
    }
}

/// Reads Amazon's dialect of INI, in which lines that are indented below `s3 =` become `s3.KEY`.
fn sections(text: &str) -> BTreeMap<String, Section> {
    let mut sections = BTreeMap::<String, Section>::new();
    let (mut section, mut outer) = (String::new(), None::<(usize, String)>);
    for whole in text.trim_start_matches('\u{feff}').lines() {
        let (line, indent) = (whole.trim(), whole.len() - whole.trim_start().len());
        if line.starts_with(['#', ';']) {
            continue;
        }
        if let Some((name, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            section = name.replace(['"', '\''], "").split_whitespace().collect::<Vec<_>>().join(" ");
            sections.entry(section.clone()).or_default();
            outer = None;
        } else if let Some((key, value)) = line.split_once(['=', ':']) {
            let (mut key, value) = (key.trim().to_lowercase(), value.trim());
            match &outer {
                Some((depth, outer)) if indent > *depth => key = format!("{outer}.{key}"),
                _ => outer = value.is_empty().then(|| (indent, key.clone())),
            }
            sections.entry(section.clone()).or_default().insert(key, value.to_string());
        }
    }
    sections
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = "\u{feff}[default]\r\nregion=a\r\n[profile  \"my lab\"] # new\n  Region = b\n  ; region = c\n  services = own\n  \
        aws_session_token = old\n[services own]\ns3 =\n  endpoint_url = http://h:1\nsqs =\n  endpoint_url = http://h:2\n[bare]\nregion = d";

    #[test]
    fn a_profile_is_read_from_both_files() {
        let profile = |name| Profile::parse(name, CONFIG, "[my lab]\naws_access_key_id = k=#;");
        let keys = ["region", "s3.endpoint_url", "endpoint_url", "aws_access_key_id", "aws_session_token"];
        assert_eq!(
            keys.map(|key| profile("my lab").get(key).unwrap_or_default()),
            ["b", "http://h:1", "", "k=#;", ""]
        );
        assert_eq!(profile("default").get("region").unwrap(), "a");
        assert!(profile("bare").is_missing() && !Profile::parse("default", "", "").is_missing());
    }

    #[test]
    fn fuzz_no_text_disturbs_the_section_after_it() {
        lsfs_proof::fuzz(CONFIG.as_bytes(), |text| {
            let text = format!("{}\n[profile last]\n  region = z", String::from_utf8_lossy(text));
            assert_eq!(Profile::parse("last", &text, "").get("region").unwrap(), "z");
        });
    }
}
