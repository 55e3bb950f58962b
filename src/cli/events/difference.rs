//! Describes a line that counts as a duplicate, although the cluster has stored a different event.
//!
//! `duplicates.rs` finds such lines. A user who follows the advice here must neither lose a line nor store one twice.

use super::event::Fields;
use crate::Due;

/// The advice for input that has nothing to do with the producer's stored events.
const IF_ALL_NEW: &str = "If all lines of this input are new events, use --first-sequence next";

/// A line that is not the event that the cluster has stored under its sequence or id.
#[derive(Debug, Default)]
pub struct Difference {
    /// The line's number in the input, from 1.
    pub line: u64,
    pub sequence: u64,
    /// The offset of the stored event. Zero: the line's topic has no such event, although the sequence is used.
    pub offset: u64,
    pub(super) stored_topic: String,
    /// The stored event is the beginning of the line.
    pub(super) is_incomplete: bool,
    /// Either the line or the stored event is a row, but not both. Or the stored event lacks the due time, or has the same body under another key.
    pub has_other_role: bool,
    /// The line is a duplicate by this id.
    pub id: Option<String>,
    /// The later lines that were sent already, and that differ too.
    pub(super) later: Vec<Self>,
    /// The warning about another duplicate whose stored event can't be read.
    pub(super) warning: Option<String>,
}

impl Difference {
    /// Whether the line differs only because its id belongs to an event with another body.
    pub const fn is_id_conflict(&self) -> bool {
        self.id.is_some() && !self.has_other_role
    }

    pub fn describe_id(&self) -> String {
        let id = self.id.as_deref().unwrap_or_default().escape_debug();
        let mut text =
            format!("line {}: id '{id}' belongs to another event, at offset {}", self.line, self.offset);
        if let Some(lines) = self.list_later(true) {
            text += &format!("; so do the ids of these lines: {lines}");
        }
        text
    }

    /// A further sentence for the error about another role, if later lines have that error too.
    pub fn describe_later_roles(&self) -> String {
        let later = self.list_later(false).map(|lines| format!(". The same holds for these lines: {lines}"));
        later.unwrap_or_default()
    }

    /// The numbers of this line and of the later lines that differ.
    pub fn list_lines(&self) -> String {
        list_numbers(&Vec::from_iter(
            std::iter::once(self).chain(&self.later).map(|difference| difference.line),
        ))
    }

    /// The numbers of the later lines that are id conflicts, or of those that are not.
    fn list_later(&self, is_id_conflict: bool) -> Option<String> {
        let later = self.later.iter().filter(|later| later.is_id_conflict() == is_id_conflict);
        let lines = Vec::from_iter(later.map(|later| later.line));
        (!lines.is_empty()).then(|| list_numbers(&lines))
    }

    /// Warnings about the other lines that are not stored, but that the error for this line doesn't name.
    pub fn warnings(&self) -> Vec<String> {
        let other_kind = self.list_later(!self.is_id_conflict()).map(|lines| {
            let reason = match self.is_id_conflict() {
                true => "their events were stored with other options for keys, rows or times",
                false => "their ids belong to events with other bodies",
            };
            format!(
                "these lines are not stored either, because {reason}: {lines}. To store them, publish them without ids (in \
                 `tercet table import`: with --again)"
            )
        });
        self.warning.iter().cloned().chain(other_kind).collect()
    }

    /// Tells a user of `tercet publish` what has happened, and how to store the line.
    pub fn explain(&self, producer: Option<&str>, fields: &Fields) -> String {
        if self.is_id_conflict() {
            return self.explain_id(producer.is_some());
        }
        if self.has_other_role {
            return self.explain_role(fields);
        }
        // Without an id, only a named producer has duplicates.
        let producer = producer.unwrap_or_default();
        if self.is_incomplete {
            return self.explain_incomplete(producer, fields);
        }

        let Self { line, sequence, offset, stored_topic, .. } = self;
        if *offset == 0 {
            let rest = describe_rest(*line, sequence + 1);
            return format!(
                "line {line} is not in the log, but producer '{producer}' has used its sequence ({sequence}), for example for an \
                 event with a known id; no new line was published. Publish this line without --producer. To continue after it, {rest}"
            );
        }
        let time = if fields.due.is_some() { ", or it has another time" } else { "" };
        format!(
            "line {line} is not the event that producer '{producer}' has stored under its sequence ({sequence}, topic \
             '{stored_topic}', offset {offset}){time}, so it would be ignored as a duplicate; no new line was published. \
             {IF_ALL_NEW}. Otherwise that would store lines twice, so read the topic, and publish only the missing lines that way"
        )
    }

    fn explain_id(&self, has_producer: bool) -> String {
        let conflict = self.describe_id();
        let effect = if has_producer { ", but uses up its sequence" } else { "" };
        let option = if has_producer { ", and without --producer" } else { "" };
        format!(
            "{conflict}. Such a line is not stored{effect}. If it only repeats that event, for example with another delivery counter, \
             publish the rest with --keep-first. If it is a new event, publish it with another id{option}"
        )
    }

    fn explain_role(&self, fields: &Fields) -> String {
        let Self { line, offset, .. } = self;
        let has_times = fields.due.is_some();
        let option = if has_times { "--key or --name" } else { "--key" };
        let time = if has_times { ", or without a due time (a copied event has none)" } else { "" };
        let reason = if self.id.is_some() { "its id is known" } else { "its sequence is used" };
        let advice = match self.id {
            Some(_) if fields.id.is_none() => "remove tercet.id from them, and use another --producer",
            Some(_) => "run the command without --id, and with another --producer",
            None => "use another --producer, or --first-sequence next",
        };
        let later = self.describe_later_roles();
        format!(
            "line {line} would be ignored because {reason}, but the event at offset {offset} was stored with another {option}, or \
             without --rows, or with it{time}{later}. To store such lines again with these options, {advice}. That stores each line \
             of the input again, so leave out the other lines"
        )
    }

    fn explain_incomplete(&self, producer: &str, fields: &Fields) -> String {
        let Self { line, sequence, offset, .. } = self;
        let rest = format!("To continue, now and in later runs, {}", describe_rest(*line, sequence + 1));
        let advice = match &fields.due {
            // The input of a named timer has only one line.
            Some(Due { name: Some(_), .. }) => "That replaces the timer, unless it has fired".to_owned(),
            Some(_) if !fields.are_rows => {
                format!("The incomplete line fires too, unless you use `tercet timer cancel`. {rest}")
            }
            _ => rest,
        };
        format!(
            "line {line} was incomplete when producer '{producer}' stored it at offset {offset}, or has changed since; no new line \
             was published. {IF_ALL_NEW}. If its file was still being written, publish the complete line: pipe this run's input \
             through `sed -n {line}p` into the same command, without --input, --producer and --first-sequence, and with \
             --complete-lines. {advice}. To prevent incomplete lines, always use --complete-lines"
        )
    }
}

/// Lists ascending numbers. If an option has changed, thousands of lines can differ, so consecutive numbers become a range.
fn list_numbers(numbers: &[u64]) -> String {
    let ranges = numbers.chunk_by(|number, next| number + 1 == *next).map(|range| match range {
        [first, .., last] => format!("{first} to {last}"),
        _ => range[0].to_string(),
    });
    Vec::from_iter(ranges).join(", ")
}

/// A text as one word of a shell command.
pub fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Says how to publish the lines after the line with the number `line`. The user can repeat that when the file has grown.
///
/// The advice is no complete command: all other options must stay, and the input can be a pipe that has already left lines out.
pub fn describe_rest(line: u64, first_sequence: u64) -> String {
    format!(
        "pipe this run's input through `tail -n +{}` into the same command, without --input, and with \
         `--first-sequence {first_sequence} --complete-lines` (give each option only once)",
        line + 1
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn consecutive_numbers_become_a_range() {
        assert_eq!(super::list_numbers(&[2, 4, 5, 6, 9, 10, 12]), "2, 4 to 6, 9 to 10, 12");
    }
}
