//! Counts and limits the connections of each port.
//!
//! A port that becomes full closes some connections, so that it always accepts new ones. It chooses
//! among those without a request in progress (`crates/http/src/connection/usage.rs`). It begins with the
//! client that has the most of them, and closes its longest idle ones.
//!
//! A port is full too if the process has no open files to spare, and if the buffers of its
//! connections have used up its memory. If requests in progress hold most of that, it closes those
//! with large buffers, in the same order: first those with a backlog.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::future::poll_fn;
use std::net::IpAddr;
use std::sync::Arc;

use futures::future::{AbortHandle, Abortable, LocalBoxFuture};
use parking_lot::Mutex;
use prometheus::{Error, IntGauge, IntGaugeVec, Registry};
use prometheus_metric_storage::MetricStorage;
use sluice_config::LimitSettings;
use sluice_http::connection::usage::{ConnectionUse, UseSummary};
use sluice_runtime::{Budget, Capacity, Count, Reservation};

/// A full port closes this part of its connections (1/32) at once. To choose them, it must look at
/// all connections, which would be too slow for each new one.
const CLOSED_PART: usize = 32;

/// Unused connections may keep this part of the memory (1/8), so that probes get through.
const UNUSED_PART: u64 = 8;

/// How many unused connections a port keeps if the process lacks open files. New ones are unused too.
const MIN_UNUSED: u64 = 16;

/// The connection metrics of all ports.
#[derive(Clone, Debug, MetricStorage)]
pub(super) struct ConnectionMetrics {
    /// Open connections, by port
    #[metric(name = "sluice_http_connections", labels("port"))]
    open: IntGaugeVec,
    /// Maximum number of accepted connections, by port; at this number, unused ones are closed
    #[metric(name = "sluice_http_connections_max", labels("port"))]
    max: IntGaugeVec,
}

/// The number of open connections of one port. Clones share the same count.
#[derive(Clone, Debug)]
pub(super) struct PortConnections(Arc<PortState>);

#[derive(Debug)]
struct PortState {
    name: &'static str,
    open: IntGauge,
    max: usize,
    /// The permits for requests in progress.
    permits: Budget<Count>,
    /// 0 if the port uses the open files that all other work leaves free.
    files_per_request: u64,
    memory: Budget,
    table: Mutex<ConnectionTable>,
}

#[derive(Debug, Default)]
struct ConnectionTable {
    by_number: HashMap<u64, (ConnectionUse, AbortHandle)>,
    last_number: u64,
    /// Whether it has been logged that the port is full.
    is_full: bool,
}

/// A guard that marks a connection as open. The connection is counted until this value is dropped.
#[derive(Debug)]
struct OpenConnection {
    port: PortConnections,
    number: u64,
    _counted: Option<Reservation<Count>>,
}

impl ConnectionMetrics {
    pub(super) fn register(registry: &Registry) -> Result<Self, Error> {
        Self::new(registry)
    }

    /// Returns the share of the possible connections that are open on the fullest port, from 0 to 1.
    pub(super) fn used_ratio(&self) -> f64 {
        let ratio = |(port, max): (String, u64)| {
            self.open.with_label_values(&[port]).get() as f64 / max.max(1) as f64
        };
        let limits = sluice_runtime::values_by_label(&self.max);
        limits.into_iter().map(ratio).fold(0.0, f64::max)
    }

    /// Returns the counter of a port that accepts connections for `streams` and `others`, with this
    /// memory for all.
    pub(super) fn port(
        &self,
        name: &'static str,
        others: usize,
        streams: usize,
        files_per_request: u64,
        memory_bytes: u64,
    ) -> PortConnections {
        let open_files = Capacity::of_process().open_files().limit();
        let max = others + streams.min((open_files as usize).saturating_sub(others));
        let max_value = i64::try_from(max).unwrap_or(i64::MAX);
        self.max.with_label_values(&[name]).set(max_value);
        PortConnections(Arc::new(PortState {
            name,
            open: self.open.with_label_values(&[name]),
            max,
            permits: Budget::count((others * 3 / 4).max(1) as u64),
            files_per_request,
            memory: Budget::bytes(memory_bytes),
            table: Mutex::default(),
        }))
    }
}

impl PortConnections {
    /// Returns the maximum number of connections.
    pub(super) fn max(&self) -> usize {
        self.0.max
    }

    /// Closes up to `count` unused connections to free their open files. Returns how many.
    pub(super) fn close_unused(&self, count: u64) -> u64 {
        if count == 0 {
            return 0;
        }
        let mut table = self.0.table.lock();
        let unused = table.unused();
        let kept = MIN_UNUSED.max(Capacity::of_process().step() / 4);
        let count = count.min((unused.len() as u64).saturating_sub(kept));
        table.close(unused, count, |_| 1);
        count
    }

    /// Counts a new connection while the future that `serve` returns runs. The result is `None` if
    /// the port has closed the connection to free capacity.
    pub(super) fn track<F: Future + 'static>(
        &self,
        address: Option<IpAddr>,
        descriptor: u64,
        serve: impl FnOnce(ConnectionUse) -> F,
    ) -> LocalBoxFuture<'static, Option<F::Output>> {
        let port = &self.0;
        let capacity = Capacity::of_process();
        let is_counted = port.files_per_request > 0;
        // A new descriptor has the lowest free number, so all below it are in use.
        if is_counted && descriptor >= capacity.open_files().limit() {
            self.close_unused(capacity.step() / 4);
        }
        let permits = port.permits.clone();
        let memory = port.memory.clone();
        let usage = ConnectionUse::new(address, permits, port.files_per_request, memory);
        let (handle, registration) = AbortHandle::new_pair();
        let mut table = port.table.lock();
        if table.by_number.len() + 1 >= port.max {
            let unused = table.unused();
            table.close(unused, port.max.div_ceil(CLOSED_PART) as u64, |_| 1);
            if !std::mem::replace(&mut table.is_full, true) {
                tracing::warn!(
                    port = port.name,
                    connections = port.max,
                    "the port is full, and closes unused connections to accept new ones"
                );
            }
        }
        table.last_number += 1;
        let number = table.last_number;
        table.by_number.insert(number, (usage.clone(), handle));
        drop(table);
        port.open.inc();
        let open = OpenConnection {
            port: self.clone(),
            number,
            _counted: is_counted.then(|| capacity.count_connection()),
        };
        let mut serving = Box::pin(Abortable::new(serve(usage), registration));
        Box::pin(poll_fn(move |cx| {
            let served = serving.as_mut().poll(cx);
            open.port.0.limit_memory();
            served.map(Result::ok)
        }))
    }
}

impl PortState {
    fn limit_memory(&self) {
        let limit = self.memory.limit();
        if self.memory.used() <= limit {
            return;
        }
        let mut table = self.table.lock();
        // Another thread may have freed capacity meanwhile.
        let excess = self.memory.used().saturating_sub(limit);
        if excess == 0 {
            return;
        }
        let (unused, mut busy): (Vec<_>, Vec<_>) =
            table.summaries().partition(|(_, it)| it.is_unused);
        busy.retain(|(_, it)| it.bytes > LimitSettings::CONNECTION_BYTES);
        let unused_bytes: u64 = unused.iter().map(|(_, it)| it.bytes).sum();
        let are_unused = unused_bytes > limit / UNUSED_PART || busy.is_empty();
        let candidates = if are_unused { unused } else { busy };
        table.close(candidates, excess + limit / CLOSED_PART as u64, |it| {
            it.bytes
        });
        drop(table);
        tracing::warn!(
            port = self.name,
            memory_bytes = limit,
            are_unused,
            "the connections of the port have used up its memory, and it closes some"
        );
    }
}

impl ConnectionTable {
    fn summaries(&self) -> impl Iterator<Item = (u64, UseSummary)> {
        let all = self.by_number.iter();
        all.map(|(number, (usage, _))| (*number, usage.summary()))
    }

    fn unused(&self) -> Vec<(u64, UseSummary)> {
        self.summaries().filter(|(_, it)| it.is_unused).collect()
    }

    /// Closes candidates until their weights add up to `amount`.
    fn close(
        &mut self,
        mut candidates: Vec<(u64, UseSummary)>,
        mut amount: u64,
        weight: fn(&UseSummary) -> u64,
    ) {
        // A client keeps those without a backlog longest, and among them those that it used last.
        candidates
            .sort_unstable_by_key(|(number, it)| (it.has_backlog, Reverse((it.used_at, *number))));
        // Each connection with its weight and that of those that its client keeps longer.
        let mut ranked = Vec::new();
        let mut by_client = HashMap::new();
        for (number, it) in &candidates {
            let sum = by_client.entry(&it.client).or_insert(0);
            *sum += weight(it);
            ranked.push((Reverse(*sum), it.used_at, *number, weight(it)));
        }
        ranked.sort_unstable();
        for (_, _, number, weight) in ranked {
            if amount == 0 {
                break;
            }
            if let Some((usage, handle)) = self.by_number.remove(&number) {
                usage.release_memory();
                handle.abort();
            }
            amount = amount.saturating_sub(weight);
        }
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        let port = &self.port.0;
        port.open.dec();
        let mut table = port.table.lock();
        table.by_number.remove(&self.number);
        if table.by_number.len() < port.max * 3 / 4 {
            table.is_full = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures::FutureExt;
    use sluice_calls::peer::CallPermit;
    use sluice_http::connection::usage::RequestPermit;

    use super::*;

    #[test]
    fn a_full_port_closes_the_oldest_unused_connection_of_the_client_that_has_most() {
        let port = ConnectionMetrics::register(&Registry::new()).unwrap().port(
            "client",
            8,
            0,
            0,
            u64::MAX,
        );
        let connect = |host: u8| {
            let mut request = None;
            let serving = port.track(Some([10, 0, 0, host].into()), 0, |usage| {
                request = Some(RequestPermit::new(Some(usage)));
                pending::<()>()
            });
            (serving, request.unwrap())
        };
        let mut open = Vec::from([1, 2, 2, 2, 2, 2, 2].map(connect));
        assert!(open[1].1.take(None).is_ok());
        // The idle connection of a principal does not count for its address.
        let (serving, request) = open.remove(2);
        assert!(request.take(Some(&"billing".parse().unwrap())).is_ok());
        drop(request);
        open.insert(2, (serving, RequestPermit::new(None)));
        open.extend([2, 3].map(connect));
        let is_closed = open
            .iter_mut()
            .map(|(serving, _)| serving.now_or_never().is_some());
        let closed: Vec<_> = (0..)
            .zip(is_closed)
            .filter(|(_, is_closed)| *is_closed)
            .collect();
        assert_eq!(closed, [(3, true), (4, true)]);
    }

    #[test]
    fn a_port_without_memory_closes_the_slow_connections_of_the_client_that_has_most() {
        let metrics = ConnectionMetrics::register(&Registry::new()).unwrap();
        let port = metrics.port("client", 100, 0, 0, 700 << 10);
        let mut open = Vec::new();
        for (principal, unsent) in [(None, 0), (Some("slow"), 0), (Some("other"), 1 << 20)]
            .into_iter()
            .chain([(Some("slow"), 1 << 20); 3])
        {
            let mut request = None;
            let serving = port.track(None, 0, |usage| {
                usage.set_backlog(unsent, 0);
                request = Some(RequestPermit::new(Some(usage)));
                pending::<()>()
            });
            let request = request.unwrap();
            assert!(principal.is_none_or(|name| request.take(name.parse().ok().as_ref()).is_ok()));
            open.push((serving, request));
        }
        let is_closed = open
            .iter_mut()
            .map(|it| (&mut it.0).now_or_never().is_some());
        assert_eq!(
            Vec::from_iter(is_closed),
            [false, false, false, true, false, false]
        );
        assert_eq!(port.0.memory.used(), (2 * 16 + 3 * 176) << 10);
    }

    #[test]
    fn a_backlog_is_closed_before_the_buffer_of_an_earlier_request() {
        let metrics = ConnectionMetrics::register(&Registry::new()).unwrap();
        let port = metrics.port("client", 100, 0, 0, 200 << 10);
        let open = [(64 << 10, 0), (0, 5)].map(|(received, pipelined)| {
            let mut request = None;
            let serving = port.track(None, 0, |usage| {
                usage.note_received(received);
                usage.note_request();
                usage.set_backlog(0, pipelined);
                request = Some(RequestPermit::new(Some(usage)));
                pending::<()>()
            });
            assert!(request.as_ref().unwrap().take(None).is_ok());
            (serving, request)
        });
        let [(mut earlier, _first), (pipelining, _second)] = open;
        assert!((&mut earlier).now_or_never().is_none());
        assert_eq!(pipelining.now_or_never(), Some(None));
        assert!(earlier.now_or_never().is_none());
    }

    #[test]
    fn a_backlog_is_not_closed_for_the_buffers_of_another_client() {
        let metrics = ConnectionMetrics::register(&Registry::new()).unwrap();
        let port = metrics.port("client", 100, 0, 0, 300 << 10);
        let held = ("holder", 64 << 10, 0);
        let mut open = [("other", 0, 5), held, held].map(|(name, received, pipelined)| {
            let mut request = None;
            let serving = port.track(None, 0, |usage| {
                usage.note_received(received);
                usage.note_request();
                usage.set_backlog(0, pipelined);
                request = Some(RequestPermit::new(Some(usage)));
                pending::<()>()
            });
            assert!(
                request
                    .as_ref()
                    .unwrap()
                    .take(name.parse().ok().as_ref())
                    .is_ok()
            );
            (serving, request)
        });
        let is_closed = open
            .each_mut()
            .map(|it| (&mut it.0).now_or_never().is_some());
        assert_eq!(is_closed, [false, true, false]);
    }
}
