//! Describes what is left of a topic where events are missing. It changes nothing in the cluster.
//!
//! *Lost* spans are parts of the archive that no node had, and that an operator has *given up*.

use tercet_core::base::units::counted;
use tercet_core::entry::Span;

pub(super) fn explain_losses(lost: &[Span]) -> Option<String> {
    let (first, others) = lost.split_first()?;
    let others = match others.len() {
        0 => String::new(),
        count => format!(", and {},", counted(count as u64, "later span", "later spans")),
    };
    Some(format!(
        "the offsets {} to {}{others} were given up, so the reader can lack events there; `tercet topic keep` shows all such offsets",
        first.first,
        first.next.prev()
    ))
}

mod since {
    use std::time::SystemTime;

    use tercet_core::base::ids::Offset;
    use tercet_core::entry::Stored;

    use crate::admin::archive::Reader;
    use crate::cluster::Cluster;
    use crate::error::Error;
    use crate::requests::single::Requester;
    use crate::subscriber::filter::Filter;
    use crate::system::unix_ns;

    impl Cluster {
        /// The stored events of these filters from a time on. Deleted events are no error here, because the caller only asks what is
        /// left.
        #[doc(hidden)]
        pub fn find_stored_since(&self, filters: &[&str], time: SystemTime) -> Result<Stored, Error> {
            let filter = Filter::parse(filters)?;
            let reader = Reader::Filter(filter.text());
            match self.find_first_since(reader, time, &mut Vec::new()) {
                // With offset zero, only the time limits the search.
                Err(Error::TimeTrimmed { .. }) => {
                    Ok(Requester::new(self)?.fetch_stored(reader, Offset::ZERO, unix_ns(time))?.stored)
                }
                found => Ok(Stored { first: Offset(found?), ..Stored::default() }),
            }
        }
    }
}
