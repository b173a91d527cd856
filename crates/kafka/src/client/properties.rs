//! Lays the operator's librdkafka properties over Sluice's defaults.
//!
//! Setting them one after another is not enough. librdkafka has two names for some properties, and
//! gets them in no particular order. It also refuses certain combinations of values, for which an
//! operator who has set only one of them is not to blame.

use rdkafka::ClientConfig;
use rdkafka::types::RDKafkaType;

use super::{check_property, ffi, oauth};

/// Two names of the same property.
const ALIASES: [[&str; 2]; 5] = [
    ["delivery.timeout.ms", "message.timeout.ms"],
    ["fetch.message.max.bytes", "max.partition.fetch.bytes"],
    ["linger.ms", "queue.buffering.max.ms"],
    ["max.in.flight", "max.in.flight.requests.per.connection"],
    ["retries", "message.send.max.retries"],
];

/// librdkafka's rule that `upper` is at least `lower` + `gap`.
pub(crate) struct Order {
    pub(crate) lower: &'static str,
    pub(crate) upper: &'static str,
    pub(crate) gap: u64,
}

pub(crate) const RECONNECT_ORDER: Order = Order {
    lower: "reconnect.backoff.ms",
    upper: "reconnect.backoff.max.ms",
    gap: 0,
};

/// Returns all names of a property.
fn names(name: &str) -> impl Iterator<Item = &str> {
    let aliases = ALIASES.iter().filter(move |pair| pair.contains(&name));
    aliases.flatten().copied().chain([name])
}

pub(crate) fn is_same(name: &str, other: &str) -> bool {
    names(name).any(|name| name == other)
}

/// Sets a property, under whichever name it was set before.
pub(crate) fn set(client: &mut ClientConfig, name: &str, value: &str) {
    for name in names(name) {
        client.remove(name);
    }
    client.set(name, value);
}

/// Returns the value of a property, under whichever name it was set.
pub(crate) fn get<'c>(client: &'c ClientConfig, name: &str) -> Option<&'c str> {
    names(name).find_map(|name| client.get(name))
}

/// Sets the operator's properties, of which later ones win. Then moves the defaults that would break
/// one of the `orders`. In a chain of orders, the lowest must come first.
pub(crate) fn apply<'p>(
    client: &mut ClientConfig,
    chosen: impl Iterator<Item = (&'p String, &'p String)>,
    orders: &[Order],
) {
    let mut chosen_names = Vec::new();
    for (name, value) in chosen {
        set(client, name, value);
        chosen_names.push(name.as_str());
    }
    for order in orders {
        if let Some((lower, _)) = order.broken_by(client)
            && !chosen_names.contains(&order.upper)
            && chosen_names.contains(&order.lower)
        {
            adapt(client, order.upper, lower + order.gap);
        }
    }
    for order in orders.iter().rev() {
        if let Some((_, upper)) = order.broken_by(client)
            && !chosen_names.contains(&order.lower)
        {
            adapt(client, order.lower, upper.saturating_sub(order.gap));
        }
    }
}

/// Changes a default, unless the value is outside its range. [`find_conflict`] then reports the rule.
fn adapt(client: &mut ClientConfig, name: &str, value: u64) {
    let value = value.to_string();
    if check_property(name, &value).is_ok() {
        client.set(name, value);
    }
}

impl Order {
    /// Returns the lower and the upper value, if both are set and break the rule.
    fn broken_by(&self, client: &ClientConfig) -> Option<(u64, u64)> {
        let number = |name| client.get(name)?.trim().parse::<u32>().ok();
        let lower = u64::from(number(self.lower)?);
        let upper = u64::from(number(self.upper)?);
        (upper < lower + self.gap).then_some((lower, upper))
    }
}

/// Returns why librdkafka would create no client of this kind, although it accepts each property.
pub(crate) fn find_conflict(client: &ClientConfig, kind: RDKafkaType) -> Option<String> {
    let mut native = ClientConfig::new();
    for (name, value) in client.config_map() {
        if !oauth::is_own_property(name) {
            native.set(name, value);
        }
    }
    // `check_property` reports a property that is wrong by itself.
    ffi::find_conflict(native.create_native_config().ok()?, kind)
}
