//! Lets flags stand before their subcommand, as in `lsfs --profile prod topics list`.

use std::ffi::OsString;

use clap::Command;

/// Reorders a command line that clap has refused, so that its leading flags follow the subcommand. `None` if that does not help.
pub(crate) fn with_flags_last(command: &Command, arguments: &[OsString]) -> Option<Vec<OsString>> {
    let end = arguments.iter().position(|word| word == "--").unwrap_or(arguments.len());
    let (words, operands) = arguments.split_at(end);
    let first_flag = words.iter().skip(1).position(|word| word.as_encoded_bytes().starts_with(b"-"))? + 1;
    let parent =
        words[1..first_flag].iter().try_fold(command, |parent, name| parent.find_subcommand(name))?;
    // The value of a flag may look like a subcommand, so each candidate is tried.
    (first_flag + 1..end)
        .filter(|at| parent.find_subcommand(&words[*at]).is_some())
        .map(|at| [&words[..first_flag], &words[at..], &words[first_flag..at], operands].concat())
        .find(|reordered| command.clone().try_get_matches_from(reordered).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leading_flags_move_behind_the_subcommand() {
        let command = crate::command_line::command();
        let words = |line: &str| Vec::from_iter(line.split(' ').map(OsString::from));
        for (line, expected) in [
            ("lsfs --profile prod topics list", Some("lsfs topics list --profile prod")),
            ("lsfs --profile status topics", Some("lsfs topics --profile status")),
            ("lsfs acl --profile prod list --json", Some("lsfs acl list --json --profile prod")),
            ("lsfs --profile prod topics delete -- -a", Some("lsfs topics delete --profile prod -- -a")),
            ("lsfs --store dir mount ns mnt", Some("lsfs mount ns mnt --store dir")),
            ("lsfs --profile prod verify dir", None),
            ("lsfs --profile topics delete orders", None),
            ("lsfs", None),
        ] {
            assert_eq!(with_flags_last(&command, &words(line)), expected.map(words), "{line}");
        }
    }
}
