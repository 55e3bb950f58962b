//! Selects events by the value of one attribute, so that a node sends only these.

use super::attributes::AttributesView;

/// Only the first attribute with the name counts.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct AttributeFilter {
    pub name: Box<str>,
    /// Each value follows its length, which has one byte.
    pub values: Box<[u8]>,
    /// It selects all other events, also those without the attribute.
    pub is_excluding: bool,
}

impl AttributeFilter {
    /// # Panics
    /// A value has more than 255 bytes.
    pub fn new<'a>(name: &str, values: impl Iterator<Item = &'a [u8]>, is_excluding: bool) -> Self {
        let mut encoded = Vec::new();
        for value in values {
            encoded.push(u8::try_from(value.len()).expect("a short value"));
            encoded.extend(value);
        }
        Self { name: name.into(), values: encoded.into(), is_excluding }
    }

    fn has_value(&self, wanted: &[u8]) -> bool {
        let mut rest = &*self.values;
        let mut values = std::iter::from_fn(|| {
            let length = *rest.split_off_first()?;
            rest.split_off(..usize::from(length))
        });
        values.any(|value| value == wanted)
    }

    #[inline]
    pub fn selects(&self, attributes: AttributesView<'_>) -> bool {
        attributes.get(&self.name).is_some_and(|value| self.has_value(value)) != self.is_excluding
    }
}

#[cfg(test)]
mod tests {
    use super::AttributeFilter;

    #[test]
    fn only_whole_values_match() {
        let mut filter = AttributeFilter::new("a", [&b"12"[..], b"", b"3"].into_iter(), false);
        assert_eq!(
            ["12", "", "3", "1", "123"].map(|value| filter.has_value(value.as_bytes())),
            [true, true, true, false, false]
        );
        filter.values = [9, b'1'].into();
        assert!(!filter.has_value(b"1"), "a length beyond the end");
    }
}
