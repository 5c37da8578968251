//! The tables of all commands and flags, made from their definitions.

use clap::{Arg, Command};

/// Flags are listed apart from their commands, and described, if that saves so many repetitions.
const REPETITIONS_MIN: usize = 6;
/// The heading of each set of shared flags, after the program of its first command and its first flag.
const HEADINGS: [(&str, &str, &str); 10] = [
    ("lsfs", "--config-file", "Node flags"),
    ("lsfs", "--quiet", "Summary flags"),
    ("lsfs", "--json", "JSON of lsfs"),
    ("kvs", "--input-format", "Input flags"),
    ("kvs", "--from", "Listing flags"),
    ("proglog profile", "--server", "Profile flags"),
    ("proglog", "--server", "Client flags"),
    ("proglog", "--json", "JSON of proglog"),
    ("seekfs", "--ns", "Namespace flag"),
    ("seekfs", "--at", "Version flag"),
];

#[derive(Clone, Debug, PartialEq)]
struct Flag {
    name: String,
    /// All its names, its value and its variable.
    usage: String,
    help: String,
}

#[derive(Debug)]
struct Entry {
    /// All words of the command.
    name: String,
    about: String,
    flags: Vec<Flag>,
}

/// Flags that these entries have, and no others.
#[derive(Debug)]
struct Set<'a> {
    commands: Vec<&'a str>,
    flags: Vec<&'a Flag>,
}

impl Set<'_> {
    fn heading(&self) -> &'static str {
        let (command, first) = (self.commands[0], &self.flags[0].name);
        let found = HEADINGS.iter().find(|(program, flag, _)| command.starts_with(program) && first == flag);
        found.unwrap_or_else(|| panic!("HEADINGS lacks the set that begins with {first} of {command}")).2
    }

    fn anchor(&self) -> String {
        self.heading().to_lowercase().replace(' ', "-")
    }
}

fn quoted<T: ToString>(names: impl IntoIterator<Item = T>) -> String {
    names.into_iter().map(|name| format!("`{}`", name.to_string())).collect::<Vec<_>>().join(", ")
}

fn row<const N: usize>(cells: [&str; N]) -> String {
    let cell = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ").replace('|', "\\|");
    format!("| {} |\n", cells.map(cell).join(" | "))
}

fn flag(arg: &Arg) -> Flag {
    let has_value = arg.get_action().takes_values();
    let id = || arg.get_id().as_str().to_uppercase();
    let value = arg.get_value_names().map_or_else(id, |names| names.join(" "));
    let mut names: Vec<String> = arg.get_long().iter().map(|long| format!("--{long}")).collect();
    names.extend(arg.get_all_aliases().unwrap_or_default().iter().map(|long| format!("--{long}")));
    names.extend(arg.get_short().map(|short| format!("-{short}")));
    let name = names.first().unwrap_or(&value).clone();
    match names.first_mut() {
        Some(first) if arg.is_require_equals_set() => *first = format!("{first}[={value}]"),
        Some(first) if has_value => *first = format!("{first} {value}"),
        Some(_) => {}
        None => names.push(value),
    }

    let mut help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    let values = if has_value { arg.get_possible_values() } else { Vec::new() };
    let values = quoted(values.iter().filter(|value| !value.is_hide_set()).map(|value| value.get_name()));
    let default = quoted(arg.get_default_values().iter().map(|value| value.display()));
    let shows_default =
        has_value && !arg.is_hide_default_value_set() && !["", "``"].contains(&default.as_str());
    let notes = [
        (!values.is_empty(), format!("one of {values}")),
        (shows_default, format!("default: {default}")),
        (arg.is_required_set(), "required".to_string()),
    ];
    help.extend(notes.iter().filter(|(applies, _)| *applies).map(|(_, note)| format!(" [{note}]")));
    let variable = arg.get_env().map(|name| format!(" (`{}`)", name.display())).unwrap_or_default();
    Flag { name, usage: format!("`{}`{variable}", names.join(" | ")), help }
}

fn about(command: &Command) -> String {
    command.get_about().map(ToString::to_string).unwrap_or_default()
}

/// Whether two commands differ only in their names, and in flags that come from above.
fn is_same(one: &Command, other: &Command) -> bool {
    let flags = |command: &Command| -> Vec<Flag> {
        command.get_arguments().filter(|arg| !arg.is_global_set()).map(flag).collect()
    };
    about(one) == about(other)
        && flags(one) == flags(other)
        && one.get_subcommands().count() == other.get_subcommands().count()
        && one.get_subcommands().zip(other.get_subcommands()).all(|(one, other)| is_same(one, other))
}

/// A command and all below it. What one of `products` has, too, is only named.
fn entries(name: String, command: &Command, products: &[Command]) -> Vec<Entry> {
    let aliases = quoted(command.get_all_aliases());
    let about = about(command) + &if aliases.is_empty() { aliases } else { format!(" [also {aliases}]") };
    let mut all =
        vec![Entry { name: name.clone(), about, flags: command.get_arguments().map(flag).collect() }];
    for below in command.get_subcommands() {
        let name = format!("{name} {}", below.get_name());
        let twin = products.iter().find_map(|product| {
            let twin = product.get_subcommands().find(|theirs| is_same(below, theirs))?;
            Some(format!("Is [`{0} {1}`](#{0})", product.get_name(), twin.get_name()))
        });
        match twin {
            _ if products.iter().any(|product| product.get_name() == below.get_name()) => {}
            Some(about) => all.push(Entry { name, about, flags: Vec::new() }),
            None => all.extend(entries(name, below, &[])),
        }
    }
    all
}

fn shared<'a>(entries: &[&'a Entry]) -> Vec<Set<'a>> {
    let mut sets: Vec<Set> = Vec::new();
    // Arguments without a name stay with their command, since their order counts.
    for flag in entries.iter().flat_map(|entry| &entry.flags).filter(|flag| flag.name.starts_with('-')) {
        let having = entries.iter().filter(|entry| entry.flags.contains(flag));
        let commands: Vec<&str> = having.map(|entry| entry.name.as_str()).collect();
        match sets.iter_mut().find(|set| set.commands == commands) {
            Some(set) if set.flags.contains(&flag) => {}
            Some(set) => set.flags.push(flag),
            None => sets.push(Set { commands, flags: vec![flag] }),
        }
    }
    sets.retain(|set| (set.commands.len() - 1) * set.flags.len() >= REPETITIONS_MIN);
    sets
}

/// A table for `lsfs` and for each product, and one for each set of flags that commands share.
pub(super) fn tables(lsfs: &Command, products: &[Command]) -> String {
    let mut programs = vec![entries(lsfs.get_name().to_string(), lsfs, products)];
    programs.extend(products.iter().map(|product| entries(product.get_name().to_string(), product, &[])));
    let sets = shared(&programs.iter().flatten().collect::<Vec<_>>());
    let mut text = String::new();
    for program in &programs {
        text += &format!("\n### {}\n\n| command | | arguments and flags |\n|-|-|-|\n", program[0].name);
        for entry in program {
            let own = entry.flags.iter().filter(|flag| !sets.iter().any(|set| set.flags.contains(flag)));
            let mut flags: Vec<String> = own.map(|flag| flag.usage.clone()).collect();
            let of_entry = sets.iter().filter(|set| set.commands.contains(&entry.name.as_str()));
            flags.extend(of_entry.map(|set| format!("[{}]", set.heading())));
            text += &row([&format!("**{}**", entry.name), &entry.about, &flags.join(", ")]);
        }
    }
    text += "\n### Flags that commands share\n";
    for set in &sets {
        text += &format!("\n#### {}\n\n| flag | |\n|-|-|\n", set.heading());
        text.extend(set.flags.iter().map(|flag| row([&flag.usage, &flag.help])));
    }
    text.push('\n');
    text.extend(sets.iter().map(|set| format!("[{}]: #{}\n", set.heading(), set.anchor())));
    text
}
