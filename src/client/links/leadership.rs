//! The leader, as the client knows it from all nodes.
//!
//! Reports arrive on several connections, so the latest report can be outdated. Their terms decide instead.
//!
//! [`Leadership`] changes only its own fields; `leader.rs` connects to the leader.

use tercet_core::base::ids::{NodeId, Term};

/// The newest known term that has a leader. A term has at most one, so the first report of it is enough.
///
/// A term without a leader doesn't count. Its candidate can crash before it has stored the term, or be cut off. The cluster then
/// continues in an earlier term.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Leadership {
    pub(crate) term: Term,
    pub(crate) leader: Option<NodeId>,
    /// This node leads in this term but accepts nothing, because it drains or its disk failed. Other nodes don't know
    /// that, so their reports of it don't count.
    refusing: Option<NodeId>,
}

impl Leadership {
    /// `from` reports a term and its leader. True if there is another leader than before.
    pub(crate) fn note(&mut self, from: Option<NodeId>, term: Term, leader: Option<NodeId>) -> bool {
        if term < self.term {
            return false;
        }
        let before = self.leader;
        if leader.is_none() {
            // The leader itself reports a later term without a leader, so it has stepped down.
            if term > self.term && before.is_some() && from == before {
                self.leader = None;
                self.refusing = before;
            }
        } else if term > self.term {
            *self = Self { term, leader, refusing: None };
        } else if self.leader.is_none() && (self.refusing != leader || from == leader) {
            // Within one term, a refusing leader counts again only if it says itself that it leads.
            self.leader = leader;
        }
        self.leader.is_some() && self.leader != before
    }

    /// `node` refuses requests, and may name the leader. Term 0 stands for the newest one. True if there is another leader than
    /// before.
    pub(crate) fn note_refusal(&mut self, node: NodeId, term: Term, leader: Option<NodeId>) -> bool {
        let before = self.leader;
        let term = if term == Term::ZERO { self.term } else { term };
        let leader = leader.filter(|leader| *leader != node);
        self.note(Some(node), term, leader);
        if self.leader == Some(node) {
            self.refusing = Some(node);
            self.leader = leader.filter(|_| term == self.term);
        }
        self.leader.is_some() && self.leader != before
    }
}

#[cfg(test)]
mod tests {
    use tercet_core::base::ids::{NodeId, Term};

    use super::Leadership;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);

    #[test]
    fn newest_term_decides() {
        let mut known = Leadership::default();
        assert!(known.note(Some(B), Term(3), Some(A)));
        assert!(!known.note(Some(B), Term(2), Some(B)), "an older term");
        assert!(!known.note(Some(B), Term(3), None));
        assert_eq!(known.leader, Some(A));
        assert!(!known.note(Some(A), Term(4), None), "the leader has stepped down");
        assert!(!known.note(Some(B), Term(3), Some(A)), "other nodes don't know that yet");
        assert!(known.note(Some(A), Term(4), Some(B)));
    }

    #[test]
    fn term_of_a_candidate_hides_no_leader() {
        let mut known = Leadership::default();
        known.note(Some(A), Term(3), Some(A));
        known.note(Some(B), Term(4), None);
        assert_eq!(known.leader, Some(A));
        known.note(Some(A), Term(5), None);
        known.note_refusal(B, Term(6), None);
        assert!(known.note(Some(A), Term(4), Some(A)), "a restart has lost the later terms");
    }

    #[test]
    fn refusing_leader_is_reinstated_only_by_itself() {
        let mut known = Leadership::default();
        known.note(Some(A), Term(3), Some(A));
        assert!(!known.note_refusal(A, Term(3), None));
        assert_eq!(known.leader, None);
        assert!(!known.note(Some(B), Term(3), Some(A)), "other nodes don't know that it drains");
        assert!(known.note(Some(A), Term(3), Some(A)), "its own report counts");
        assert!(known.note_refusal(A, Term(4), Some(B)), "a redirect names the next leader");
        assert_eq!((known.term, known.leader), (Term(4), Some(B)));
    }
}
