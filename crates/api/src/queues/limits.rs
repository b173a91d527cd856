//! Parses the limits of a queue.

use sluice_types::{DeliveryLimits, DeliveryRate};

use crate::prelude::*;

pub(super) type MaxInFlight = Integer<1, 1_000_000>;

/// A number of deliveries per second.
#[derive(Deserr)]
#[deserr(error = FieldErrors, try_from(&Value) = Self::parse -> String)]
pub(super) struct Rate(DeliveryRate);

inline_schema!(Rate = json!({"type": "number", "minimum": 0.001, "maximum": 1_000_000}));

impl Rate {
    fn parse(value: &Value) -> Result<Self, String> {
        let rate = value.as_f64().and_then(DeliveryRate::new);
        rate.map(Self).ok_or_else(|| {
            must_be(
                "a number from 0.001 to 1000000, or null for no limit",
                value,
            )
        })
    }
}

pub(super) fn from_fields(
    rate: Option<Rate>,
    max_in_flight: Option<MaxInFlight>,
) -> DeliveryLimits {
    DeliveryLimits {
        rate: rate.map(|rate| rate.0),
        max_in_flight: max_in_flight.map(MaxInFlight::non_zero),
    }
}
