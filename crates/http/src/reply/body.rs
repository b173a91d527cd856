//! Holds the body of a response, in the parts in which it was written.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

/// An HTTP body as a sequence of non-empty parts. They are not copied into one buffer, because that
/// would cost as much as sending them.
#[derive(Clone, Debug, Default)]
pub struct Body {
    parts: VecDeque<Bytes>,
    length: usize,
}

impl Body {
    pub fn push(&mut self, part: Bytes) {
        if !part.is_empty() {
            self.length += part.len();
            self.parts.push_back(part);
        }
    }

    /// Returns the total number of bytes in the HTTP body.
    pub(crate) fn len(&self) -> usize {
        self.length
    }

    /// Takes up to `max` bytes from the start; `None` if the body is empty.
    pub(crate) fn take_chunk(&mut self, max: usize) -> Option<Bytes> {
        let first = self.parts.front_mut()?;
        let taken = first.split_to(first.len().min(max));
        if first.is_empty() {
            self.parts.pop_front();
        }
        self.length -= taken.len();
        Some(taken)
    }

    /// Returns the whole body as one buffer.
    pub(crate) fn into_bytes(mut self) -> Bytes {
        if self.parts.len() <= 1 {
            return self.parts.pop_front().unwrap_or_default();
        }
        let mut whole = BytesMut::with_capacity(self.length);
        for part in self.parts {
            whole.extend_from_slice(&part);
        }
        whole.freeze()
    }
}

impl From<Bytes> for Body {
    fn from(whole: Bytes) -> Self {
        let mut body = Self::default();
        body.push(whole);
        body
    }
}

impl FromIterator<Bytes> for Body {
    fn from_iter<I: IntoIterator<Item = Bytes>>(parts: I) -> Self {
        let mut body = Self::default();
        parts.into_iter().for_each(|part| body.push(part));
        body
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_taken_in_order_and_no_larger_than_asked_for() {
        let mut body = Body::from(Bytes::from_static(b"abc"));
        body.push(Bytes::new());
        body.push(Bytes::from_static(b"de"));
        assert_eq!(body.len(), 5);
        assert_eq!(body.clone().into_bytes(), "abcde");
        let taken: Vec<Bytes> = std::iter::from_fn(|| body.take_chunk(2)).collect();
        assert_eq!(taken, ["ab", "c", "de"]);
        assert_eq!(body.len(), 0);
        assert_eq!(body.into_bytes(), "");
    }
}
