//! The status of release 0.5 has no texts, so it carries them in the names of counters.
//!
//! A text is split over several counters: `name.0.first part`, `name.1.second part`, and so on. An address is one counter, `name.address`,
//! whose value is the time.

use crate::base::status::{StatusText, TextKind};
use crate::protocol::client::{COUNTERS_MAX, Counter};

const PART_BYTES: usize = 40;

const fn to_prefix(kind: TextKind) -> &'static str {
    match kind {
        TextKind::ServiceName => "service_name.",
        TextKind::ServiceVersion => "service_version.",
        TextKind::ServiceProblem => "service_problem.",
        TextKind::TablesProblem => "tables_problem.",
        TextKind::SecurityProblem => "security_problem.",
        TextKind::PlaintextClient => "plaintext_client.",
        TextKind::PlaintextPeer => "plaintext_peer.",
    }
}

const fn is_address(kind: TextKind) -> bool {
    matches!(kind, TextKind::PlaintextClient | TextKind::PlaintextPeer)
}

pub(super) fn add_texts<'a>(counters: &[Counter<'a>], texts: &[StatusText]) -> Vec<Counter<'a>> {
    let mut all = counters.to_vec();
    for StatusText { kind, unix_seconds, text } in texts {
        let prefix = to_prefix(*kind);
        if is_address(*kind) {
            all.push(Counter { name: format!("{prefix}{text}").into(), value: *unix_seconds });
            continue;
        }
        let mut rest = &**text;
        let mut number = 0;
        while !rest.is_empty() {
            let (part, later) = rest.split_at(rest.floor_char_boundary(PART_BYTES));
            all.push(Counter { name: format!("{prefix}{number}.{part}").into(), value: 1 });
            rest = later;
            number += 1;
        }
    }
    all.truncate(COUNTERS_MAX);
    all
}

/// Removes the counters that carry texts.
pub(super) fn take_texts(counters: &mut Vec<Counter<'_>>) -> Vec<StatusText> {
    let mut take = |kind| {
        let prefix = to_prefix(kind);
        let parts = Vec::from_iter(counters.extract_if(.., |counter| counter.name.starts_with(prefix)));
        let mut names = parts.iter().map(|part| &part.name[prefix.len()..]);
        if is_address(kind) {
            return Some(StatusText {
                kind,
                unix_seconds: parts.first()?.value,
                text: names.next()?.to_owned(),
            });
        }
        StatusText::new(kind, &String::from_iter(names.filter_map(|name| Some(name.split_once('.')?.1))))
    };
    TextKind::ALL.into_iter().filter_map(&mut take).collect()
}

#[cfg(test)]
mod tests {
    use super::{Counter, StatusText, TextKind, add_texts, take_texts};

    #[test]
    fn texts_pass_through_the_names_of_counters() {
        let problem = StatusText::new(TextKind::ServiceProblem, &format!("a.{}", "é".repeat(20))).unwrap();
        let client =
            StatusText { kind: TextKind::PlaintextClient, unix_seconds: 9, text: "10.0.0.1:2".to_owned() };
        let texts = [problem, client];
        let own = [Counter { name: "term".into(), value: 3 }];
        let mut counters = add_texts(&own, &texts);
        let last = Vec::from_iter(counters[2..].iter().map(|counter| (&*counter.name, counter.value)));
        assert_eq!(last, [("service_problem.1.é", 1), ("plaintext_client.10.0.0.1:2", 9)]);
        assert_eq!(take_texts(&mut counters), texts);
        assert_eq!(counters, own);
    }
}
