//! Quoting for the commands that messages suggest. Users paste these commands into a shell.

use std::borrow::Cow;
use std::fmt::Display;

/// Quotes a name or a path for a POSIX shell, if it needs that.
pub fn shell_word(word: impl Display) -> String {
    let word = word.to_string();
    let quoted = shlex::Quoter::new().allow_nul(true).quote(&word);
    quoted.map_or_else(|error| unreachable!("only a NUL byte can fail: {error}"), Cow::into_owned)
}

/// Quotes a name at the end of a command. Without `--`, a name such as `-t` would be an option.
pub fn last_argument(name: &str) -> String {
    let separator = if name.starts_with('-') { "-- " } else { "" };
    format!("{separator}{}", shell_word(name))
}

/// The command that moves a consumer to `position`.
pub fn reset_command(consumer: &str, position: impl Display) -> String {
    let name = last_argument(consumer);
    let position = shell_word(position);
    if consumer.starts_with('-') {
        format!("tercet consumer reset --to {position} {name}")
    } else {
        format!("tercet consumer reset {name} --to {position}")
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::{reset_command, shell_word};

    #[test]
    fn shell_reads_each_word_back() {
        for word in
            ["mailer", "", "x'y'5", "it's", "a b", "*", "$HOME", "`true`", "a\\b", "~", "#", "a;b", "é"]
        {
            let script = format!("printf '[%s]' {}", shell_word(word));
            let output = Command::new("sh").args(["-c", &script]).output().unwrap();
            assert_eq!(String::from_utf8(output.stdout).unwrap(), format!("[{word}]"), "{script}");
        }
    }

    #[test]
    fn reset_names_its_consumer() {
        assert_eq!(reset_command("kafka/g/t", 7), "tercet consumer reset kafka/g/t --to 7");
        assert_eq!(reset_command("mailer*2", "earliest"), "tercet consumer reset 'mailer*2' --to earliest");
        assert_eq!(reset_command("-m", 7), "tercet consumer reset --to 7 -- -m");
    }
}
