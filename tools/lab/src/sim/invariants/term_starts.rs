//! Each node knows where the current term began, also after a restart or a leader's checkpoint.

use std::collections::BTreeMap;

use super::{End, Invariant, View};
use tercet::base::ids::{LogIndex, NodeId};
use tercet::entry::{Entry, HISTORY_SINCE};
use tercet::stream::TermStart;

#[derive(Default)]
pub(super) struct KnownTermStarts {
    /// The index of each node's last state, and the start of that entry's term.
    known: BTreeMap<NodeId, (LogIndex, Option<TermStart>)>,
}

impl Invariant for KnownTermStarts {
    fn name(&self) -> &'static str {
        "the start of the term is known"
    }

    fn observe(&mut self, view: &View<'_>) -> Result<(), String> {
        let (index, _) = view.state;
        self.known.insert(view.node, (index, view.producers.term_starts().find(index)));
        Ok(())
    }

    fn finish(&mut self, end: &End) -> Result<(), String> {
        let records_terms =
            |entry: &Entry| entry.configuration().is_ok_and(|it| it.cluster_version >= HISTORY_SINCE);
        for (node, log) in &end.logs {
            let Some((index, known)) = self.known.get(node) else { continue };
            let recorded = Vec::from_iter(log.iter().skip_while(|entry| !records_terms(entry)));
            let begins_term = |pair: &&[&Entry]| pair[0].term() < pair[1].term() && pair[1].index() <= *index;
            let Some(pair) = recorded.windows(2).rfind(begins_term) else { continue };
            let expected = TermStart::at(pair[1].header());
            if *known != Some(expected) {
                return Err(format!("node {node} knows {known:?}, but its log has {expected:?}"));
            }
        }
        Ok(())
    }
}
