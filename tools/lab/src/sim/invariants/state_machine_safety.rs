//! No two nodes apply different entries at the same index (state machine safety; Raft paper, figure 3). At the end
//! every log has all committed entries, and backups have no others.

use super::{End, Invariant, View};
use tercet::base::ids::{EntryId, LogIndex, Term};

#[derive(Default)]
pub(super) struct StateMachineSafety {
    /// Term of the committed entry at index `place + 1`.
    known: Vec<Term>,
}

impl StateMachineSafety {
    fn note(&mut self, view: &View<'_>, index: LogIndex) -> Result<(), String> {
        let Some(term) = view.raft.log().term_at(index) else {
            return Err(format!("node {} has committed index {index} but lacks the entry", view.node));
        };
        // A backup lacks the term of the entry before its first one, so a restored log has the term of the first one there.
        let is_restored_base =
            index == view.raft.log().base().index && self.known.get(index.0 as usize) == Some(&term);
        match self.known.get(index.0 as usize - 1) {
            None => self.known.push(term),
            Some(known) if *known != term && !is_restored_base => {
                return Err(format!(
                    "node {} has committed {}, but another node committed an entry of term {known} there",
                    view.node,
                    EntryId::new(term, index)
                ));
            }
            Some(_) => {}
        }
        Ok(())
    }
}

impl Invariant for StateMachineSafety {
    fn name(&self) -> &'static str {
        "state machine safety"
    }

    fn observe(&mut self, view: &View<'_>) -> Result<(), String> {
        let commit = view.raft.commit_index();
        // Check each newly committed entry. For a known commit index the newest entry is enough, by log matching.
        let mut index = commit.min(LogIndex(self.known.len() as u64)).max(LogIndex(1));
        while index <= commit {
            self.note(view, index)?;
            index = index.next();
        }
        Ok(())
    }

    fn begin_after(&mut self, terms: &[Term]) {
        self.known = terms.to_vec();
    }

    fn check_copy(&mut self, newest: EntryId) -> Result<(), String> {
        let committed = self.known.get(newest.index.0 as usize - 1);
        if committed == Some(&newest.term) {
            return Ok(());
        }
        Err(format!("a backup has {newest}, which is not committed (there: {committed:?})"))
    }

    fn finish(&mut self, end: &End) -> Result<(), String> {
        for (node, log) in &end.logs {
            for (place, term) in self.known.iter().enumerate() {
                let committed = EntryId::new(*term, LogIndex(place as u64 + 1));
                if log.get(place).map(|entry| entry.id()) != Some(committed) {
                    return Err(format!(
                        "node {node} lost the committed entry {committed} (it has {:?})",
                        log.get(place)
                    ));
                }
            }
        }
        Ok(())
    }
}
