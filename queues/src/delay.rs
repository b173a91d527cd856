//! Writes and reads the header with which a producer delays a message.

use std::time::Duration;

use sluice_types::{RecordHeaders, Timestamp};

use crate::MAX_HOLD;
use crate::deliveries::{later, now};
use crate::kafka::RecordContent;

/// Has the time in decimal milliseconds since 1970. It is not relative to the timestamp of the
/// record, which can be any time that its producer chooses.
const DELIVER_AT: &str = "sluice-deliver-at";

/// Adds the header that lets queues deliver a record only when `delay` has passed from now on.
pub fn add_delay_header(headers: &mut RecordHeaders, delay: Duration) {
    if !delay.is_zero() {
        let time = later(now(), delay).as_millis().to_string();
        headers.push(DELIVER_AT.as_bytes(), Some(time.as_bytes()));
    }
}

/// Returns until when a record waits, at most [`MAX_HOLD`] from now; `None` if it need not wait. A
/// header that is not a number is ignored.
pub(crate) fn delayed_until(
    record: &RecordContent,
    now: impl FnOnce() -> Timestamp,
) -> Option<Timestamp> {
    let (_, value) = record
        .headers
        .iter()
        .rfind(|(name, _)| name == DELIVER_AT)?;
    let millis = str::from_utf8(value.as_ref()?).ok()?.parse().ok()?;
    let (time, now) = (Timestamp::from_millis(millis), now());
    (time > now).then(|| time.min(later(now, MAX_HOLD)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_header_counts_and_delays_for_twelve_hours_at_most() {
        for (values, expected) in [
            (&["1001"][..], Some(1_001)),
            (&["5000", "2000"], Some(2_000)),
            (&["9223372036854775807"], Some(43_201_000)),
            (&["1000"], None),
            (&["-9223372036854775808"], None),
            (&["tomorrow"], None),
            (&[], None),
        ] {
            let headers = values.iter();
            let headers = headers.map(|value| (DELIVER_AT.into(), Some((*value).into())));
            let record = RecordContent {
                headers: headers.collect(),
                ..RecordContent::default()
            };
            let until = delayed_until(&record, || Timestamp::from_millis(1_000));
            assert_eq!(until.map(Timestamp::as_millis), expected, "{values:?}");
        }
    }
}
