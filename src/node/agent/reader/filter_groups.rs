//! Finds the searches whose filters select a topic. Trying each filter on each topic would take quadratic time.

use std::collections::{BTreeMap, BTreeSet};

use tercet_core::entry::TopicFilter;

/// The searches that share a filter.
pub(super) struct FilterGroup {
    filter: TopicFilter,
    /// The places of the searches in the caller's list.
    pub places: Vec<usize>,
}

#[derive(Default)]
pub(super) struct FilterGroups {
    pub groups: Vec<FilterGroup>,
    /// For each topic or prefix in a filter, the groups that have it.
    by_start: BTreeMap<Box<str>, Vec<usize>>,
    /// The lengths of the keys of `by_start`.
    start_lengths: BTreeSet<usize>,
}

impl FilterGroups {
    pub fn new<'a>(filters: impl Iterator<Item = (usize, &'a TopicFilter)>) -> Self {
        let mut by_filter = BTreeMap::<_, Vec<usize>>::new();
        filters.for_each(|(place, filter)| by_filter.entry(filter).or_default().push(place));
        let mut all = Self::default();
        for (filter, places) in by_filter {
            for part in filter.parts() {
                let start = match part {
                    TopicFilter::Exact(text) | TopicFilter::Prefix(text) => text,
                    TopicFilter::All | TopicFilter::Any(_) => "",
                };
                all.start_lengths.insert(start.len());
                all.by_start.entry(start.into()).or_default().push(all.groups.len());
            }
            all.groups.push(FilterGroup { filter: filter.clone(), places });
        }
        all
    }

    /// Passes each group that selects the topic to `visit`, with its place. A group can come twice.
    pub fn visit_selecting(&mut self, topic: &str, mut visit: impl FnMut(usize, &mut FilterGroup)) {
        let starts = self.start_lengths.range(..=topic.len()).filter_map(|length| topic.get(..*length));
        for &place in starts.filter_map(|start| self.by_start.get(start)).flatten() {
            let group = &mut self.groups[place];
            if group.filter.selects(topic) {
                visit(place, group);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{BTreeSet, FilterGroups, TopicFilter};

    #[test]
    fn groups_agree_with_their_filters() {
        let filters = ["*", "a", "a", "a*", "a.b é*", "ab", "tercet.*", "* tercet.later.a"];
        let filters = filters.map(|text| TopicFilter::parse_list(text).unwrap());
        let mut groups = FilterGroups::new(filters.iter().enumerate());
        for topic in ["a", "ab", "a.b", "a.b.c", "éa", "€", "b", "tercet.later.a", "tercet.later.b"] {
            let mut found = BTreeSet::new();
            groups.visit_selecting(topic, |_, group| found.extend(group.places.iter().copied()));
            let expected =
                BTreeSet::from_iter((0..filters.len()).filter(|place| filters[*place].selects(topic)));
            assert_eq!(found, expected, "{topic}");
        }
    }
}
