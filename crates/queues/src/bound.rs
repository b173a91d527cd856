//! A preview and its action are two requests, and the queue works on between them. The preview therefore
//! returns the offsets that it has covered, and the action leaves all others alone. The client holds them,
//! so they outlast a change of the owner, and the queue stores nothing for a preview.

use std::collections::BTreeMap;
use std::ops::Range;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

use crate::log::{decode, encode};
use crate::state::{Endings, Id, OffsetSet, SourceId};

/// The most bytes of exact offsets that [`PreviewBound::shorten`] keeps: at least 100,000 messages.
const MAX_EXACT_BYTES: u64 = 256 << 10;

/// The offsets to which a preview limits its action. A client can only narrow its own request with it, so it
/// is not signed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PreviewBound {
    sources: BTreeMap<SourceId, OffsetSet>,
    /// Whether [`shorten`](Self::shorten) has added offsets.
    is_widened: bool,
}

impl PreviewBound {
    pub(crate) fn contains(&self, id: Id) -> bool {
        let offsets = self.sources.get(&id.source);
        offsets.is_some_and(|offsets| offsets.contains(id.offset))
    }

    /// Adds a message. Returns false if it is known to have been added before.
    pub(crate) fn insert(&mut self, id: Id) -> bool {
        let is_new = self.is_widened || !self.contains(id);
        self.sources.entry(id.source).or_default().insert(id.offset);
        is_new
    }

    pub(crate) fn add_all(&mut self, source: SourceId, offsets: &OffsetSet) {
        let known = self.sources.entry(source).or_default();
        known.add_all(offsets);
        known.compress();
    }

    /// Returns the offsets of a range that it does not have.
    pub(crate) fn missing_in(&self, source: SourceId, range: Range<i64>) -> OffsetSet {
        match self.sources.get(&source) {
            Some(offsets) => offsets.missing_in(range),
            None => OffsetSet::default().missing_in(range),
        }
    }

    /// Returns how many of its messages are known to be cancelled.
    pub(crate) fn count_cancelled(&self, endings: &Endings) -> u64 {
        // It no longer knows which of its offsets the preview has counted.
        if self.is_widened {
            return 0;
        }
        let sources = self.sources.iter();
        sources
            .map(|(source, offsets)| endings.count_cancelled(*source, offsets))
            .sum()
    }

    /// Keeps it small enough for a request. If it has millions of scattered offsets, it gains those between
    /// them, but still none that was written later.
    pub(crate) fn shorten(&mut self) {
        self.sources.values_mut().for_each(OffsetSet::compress);
        if self.sources.values().map(OffsetSet::size).sum::<u64>() > MAX_EXACT_BYTES {
            self.sources.values_mut().for_each(OffsetSet::fill_gaps);
            self.is_widened = true;
        }
    }
}

impl From<PreviewBound> for String {
    fn from(bound: PreviewBound) -> Self {
        URL_SAFE_NO_PAD.encode(encode(&(bound.sources, bound.is_widened)))
    }
}

impl TryFrom<String> for PreviewBound {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        const INVALID: &str = "must be the bound of a dry run";
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| INVALID)?;
        let (sources, is_widened) = decode(&bytes).map_err(|_| INVALID)?;
        Ok(Self {
            sources,
            is_widened,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(offset: i64) -> Id {
        Id {
            source: SourceId(1),
            offset,
        }
    }

    #[test]
    fn a_bound_is_parsed_as_it_was_written_or_not_at_all() {
        let mut bound = PreviewBound::default();
        bound.insert(id(7));
        assert_eq!(String::from(bound.clone()).try_into(), Ok(bound));
        for text in ["", "AQ", "latest", "0.0"] {
            assert!(PreviewBound::try_from(text.to_owned()).is_err(), "{text}");
        }
    }

    #[test]
    fn a_message_that_a_preview_meets_twice_is_counted_once() {
        let mut bound = PreviewBound::default();
        assert!(bound.insert(id(7)));
        assert!(!bound.insert(id(7)));
    }

    #[test]
    fn a_large_bound_stays_small_and_admits_nothing_newer() {
        let mut bound = PreviewBound::default();
        for number in 0..200_000 {
            bound.insert(id(number * 20));
        }
        bound.shorten();
        assert!(bound.contains(id(3_999_980)));
        assert!(!bound.contains(id(3_999_981)));
        assert!(bound.insert(id(1)), "an offset in a gap must still count");
        assert!(String::from(bound).len() < 2_000);
    }
}
