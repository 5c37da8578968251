//! `lsfs config`: all settings, with the source of each. They come from the definitions of the flags, so none can be missing.

use std::any::TypeId;
use std::fmt::Write;
use std::num::NonZeroUsize;
use std::process::ExitCode;

use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args};
use lsfs_terminal::size::ByteSize;
use lsfs_terminal::{memory, output, variables};
use seekfs_server::config::{Config, KEYS, expand_budgets, is_secret, value_of, variable};
use serde::Serialize;
use toml::{Table, Value};

use crate::exit::{self, WrongUsage};
use crate::up::{LSFS, UpArgs};

const HIDDEN: &str = "(hidden)";

#[derive(Debug, Args)]
pub(crate) struct ConfigArgs {
    #[command(flatten)]
    up: UpArgs,
    /// Print one JSON object per setting
    #[arg(long, help_heading = None)]
    json: bool,
}

#[derive(Serialize)]
struct Setting {
    /// With its section: `s3.bucket`.
    key: String,
    value: Option<Value>,
    source: Source,
    variable: Option<String>,
    help: String,
}

#[derive(Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Source {
    Flag,
    Environment,
    File,
    Default,
}

pub(crate) fn run(ConfigArgs { up, json }: ConfigArgs, matches: &ArgMatches) -> ExitCode {
    // What a node would refuse is not in effect.
    let (serve, file) = match up.serve.clone().with_file() {
        Ok(read) => read,
        refused => return proglog::cli::report(LSFS, refused.map(drop)),
    };
    let print = || {
        let (path, known) = (serve.config_file(), UpArgs::augment_args(clap::Command::new("up")));
        let of_node = known
            .get_arguments()
            .filter(|argument| !["config_file", "keys"].contains(&argument.get_id().as_str()));
        let mut settings: Vec<Setting> =
            of_node.filter_map(|argument| Setting::of_node(argument, matches, &file)).collect();
        settings.extend(of_files(&file)?);
        for setting in settings.iter_mut().filter(|setting| setting.source == Source::Default) {
            // These depend on others.
            match setting.key.as_str() {
                "data-dir" => setting.value = Some(LSFS.data_dir.into()),
                "tier-new-topics" => setting.value = Some(serve.tiers_new_topics(LSFS).into()),
                "memory" | "store-cache" => {
                    setting.value = setting.value.as_ref().and_then(within_memory_limit)
                }
                "cache.l1_memory_gib" => {
                    let gib = Config::default().cache.l1_memory_gib;
                    setting.value =
                        Some(if gib < 1.0 { Value::Float(gib) } else { Value::Integer(gib as i64) });
                }
                _ => {}
            }
        }
        let source = if up.keys.is_empty() { Source::File } else { source_of(matches, "keys") };
        let stores =
            up.stores(&file)?.into_iter().map(|(name, dir)| (name, dir.display().to_string().into()));
        let tables = [
            (
                "keys",
                Some(Value::Table(stores.collect())),
                source,
                "Key-value stores that the console shows: [keys] NAME = DIR",
            ),
            (
                "observers",
                file.get("observers").cloned(),
                Source::File,
                "[observers.NAME]: see `lsfs proglog observer --help`",
            ),
            ("mount", file.get("mount").cloned(), Source::File, "[[mount]]: what `lsfs seekfs serve` mounts"),
        ];
        settings.extend(tables.map(Setting::of_table));
        if json {
            return settings.iter().try_for_each(output::print_json);
        }
        let path = path
            .map_or("none; --config FILE or LSFS_CONFIG names one".to_string(), |path| format!("{path:?}"));
        output::print(as_file(&path, &settings).as_bytes())
    };
    exit::report(print())
}

/// What becomes of a node's usual size in this container.
fn within_memory_limit(usual: &Value) -> Option<Value> {
    let usual: ByteSize = usual.as_str()?.parse().ok()?;
    Some(format!("{}MiB", memory::default_bytes(usual.0, lsfs::io::memory_bytes()) >> 20).into())
}

fn source_of(matches: &ArgMatches, id: &str) -> Source {
    if matches.value_source(id) == Some(ValueSource::EnvVariable) {
        Source::Environment
    } else {
        Source::Flag
    }
}

/// The default in a text of the help, if it is one word and no description.
fn default_in(help: &str) -> Option<&str> {
    let default = help.split_once("[default: ")?.1.strip_suffix(']')?;
    Some(default).filter(|default| !default.contains(' ') && !["none", "everybody"].contains(default))
}

/// The settings of seekfs. Their flags belong to its commands.
fn of_files(file: &Table) -> anyhow::Result<Vec<Setting>> {
    let of_environment = |key| Some((key, variables::text(&variable(key))?));
    let given: Vec<_> = KEYS.iter().filter_map(|(key, _)| of_environment(*key)).collect();
    Config::read(&file.to_string(), &given).map_err(|fault| WrongUsage(fault.to_string()))?;
    let mut file = file.clone();
    expand_budgets(&mut file)?;
    let file = Value::Table(file);
    let setting = |(key, help): (&'static str, &str)| {
        let (value, source) =
            match (of_environment(key), key.split('.').try_fold(&file, |table, part| table.get(part))) {
                (Some((_, text)), _) => (value_of(key, &text), Source::Environment),
                (None, Some(value)) => (Some(value.clone()), Source::File),
                (None, None) => (default_in(help).and_then(|text| value_of(key, text)), Source::Default),
            };
        let value = value.map(|value| if is_secret(key) { HIDDEN.into() } else { value });
        Setting { key: key.to_string(), value, source, variable: Some(variable(key)), help: help.to_string() }
    };
    Ok(KEYS.map(setting).into())
}

impl Setting {
    fn of_node(argument: &Arg, matches: &ArgMatches, file: &Table) -> Option<Setting> {
        let (id, key, help) =
            (argument.get_id().as_str(), argument.get_long()?, argument.get_help()?.to_string());
        let typed = |text: &str| {
            let takes = argument.get_value_parser().type_id();
            let numbers = [TypeId::of::<u16>(), TypeId::of::<u32>(), TypeId::of::<NonZeroUsize>()];
            let is_number = numbers.into_iter().any(|number| takes == number);
            match text.parse::<i64>() {
                Ok(number) if is_number => number.into(),
                _ if takes == TypeId::of::<bool>() => (text == "true").into(),
                _ => Value::from(text),
            }
        };
        let given: Vec<Value> = match matches.try_get_one::<bool>(id) {
            // It may have been written as `yes` or `1`.
            Ok(Some(is_on)) => vec![(*is_on).into()],
            _ => {
                matches.get_raw(id).into_iter().flatten().map(|text| typed(&text.to_string_lossy())).collect()
            }
        };
        let (value, source) = match (given.first(), file.get(key)) {
            (Some(_), _) if matches!(argument.get_action(), ArgAction::Append) => {
                (Some(given.into()), source_of(matches, id))
            }
            (Some(value), _) => (Some(value.clone()), source_of(matches, id)),
            (None, Some(value)) => (Some(value.clone()), Source::File),
            (None, None) => (default_in(&help).map(typed), Source::Default),
        };
        let variable = argument.get_env().map(|name| name.to_string_lossy().into_owned());
        let variable = variable.map(|name| variables::find(&name).map_or(name, |(in_use, _)| in_use));
        Some(Setting { key: key.to_string(), value, source, variable, help })
    }

    fn of_table((key, mut value, source, help): (&str, Option<Value>, Source, &str)) -> Setting {
        value.take_if(|value| value.as_table().is_some_and(Table::is_empty));
        // The address of a webhook is often a secret, and so is an argument of a command.
        let named = value.iter_mut().filter_map(Value::as_table_mut).flat_map(Table::iter_mut);
        for (name, setting) in
            named.filter_map(|(_, observer)| observer.as_table_mut()).flat_map(Table::iter_mut)
        {
            if name == "webhook" || name == "command" {
                *setting = HIDDEN.into();
            }
        }
        let source = if value.is_some() { source } else { Source::Default };
        Setting { key: key.to_string(), value, source, variable: None, help: help.to_string() }
    }

    fn origin(&self) -> String {
        let variable = self.variable.as_deref().unwrap_or("LSFS_KEYS");
        match self.source {
            Source::Flag => format!("from --{}", self.key),
            Source::Environment => format!("from {variable}"),
            Source::File => "from the file".to_string(),
            Source::Default => format!("default; or {variable}"),
        }
    }
}

fn as_file(path: &str, settings: &[Setting]) -> String {
    let mut text = format!(
        "# The settings of lsfs. A flag counts before a variable, and that before the file. Defaults are comments.\n# The file: {path}\n"
    );
    let mut section = "";
    for setting @ Setting { key, value, source, variable, help } in settings {
        let (of, name) = key.split_once('.').unwrap_or(("", key));
        if !of.is_empty() && std::mem::replace(&mut section, of) != of {
            let _written = writeln!(text, "\n[{of}]  # for publish, mount and seekfs, and not for a node");
        }
        let origin = setting.origin();
        let lines = match (value, variable) {
            (None, None) => String::new(),
            (Some(table), None) => {
                format!("# {origin}\n{}", Table::from_iter([(key.clone(), table.clone())]))
            }
            (None, Some(_)) => format!("# {name} =  # {origin}\n"),
            (Some(value), Some(_)) if *source == Source::Default => {
                format!("# {name} = {value}  # {origin}\n")
            }
            // No TOML: a file that has lost its tokens must not open a server to everybody.
            (Some(_), Some(_)) if is_secret(key) => format!("{name} = {HIDDEN}  # {origin}\n"),
            (Some(value), Some(_)) => format!("{name} = {value}  # {origin}\n"),
        };
        let _written = write!(text, "\n# {help}\n{lines}");
    }
    text
}
