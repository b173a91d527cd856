//! Lists the cluster's alerts, and returns the recent history of backlogs.

use sluice_api_types::admin::{
    Alert, AlertList, AlertQuery, BacklogCurve, BacklogQuery, BacklogSample, QueueRate,
};
use sluice_monitor::{AlertsQuery, Backlog, QueueRateHistoryQuery, alerts_of_cluster};

use super::scope::{Scope, serve_scoped};
use super::{Query, ask_all, is_selected};
use crate::prelude::*;
use crate::queues::description::may_read;

operation! {
    /// Lists what is wrong with the nodes, groups, sessions and queues, the most serious first.
    ///
    /// The overview of the console shows this list, and Prometheus' rules fire on it. It is a few seconds
    /// old; what needs figures from Kafka can take two times `metrics.lag_interval`. A filter keeps
    /// the alerts that can hide others, such as `node_silent` and `kafka_unreachable`.
    ///
    /// The client port lists only the alerts of your sessions, groups and queues, and `not_measured` in
    /// place of those that can hide them.
    LIST: GET "/api/alerts" => serve_scoped(list),
    access: AdminOrPrincipals(Read),
    errors: &[KAFKA_ERRORS],
    query: AlertQuery,
    openapi: {
        operation_id = "listAlerts",
        responses((status = 200, description = "The alerts", body = AlertList)),
    }
}

pub(super) fn of_node(state: &AppState, _: &AlertsQuery) -> Option<Vec<Alert>> {
    state.monitor.latest_alerts()
}

async fn of_cluster(request: &RequestContext) -> Vec<Alert> {
    let (mut responses, silent) = ask_all(request, &AlertsQuery, of_node).await;
    // A node that has not joined its cluster is not among the nodes.
    let state = request.state();
    let own = request.state().identity.name();
    if responses.iter().all(|(node, _)| *node != own) {
        responses.push((own, state.monitor.latest_alerts()));
    }
    responses.extend(silent.into_iter().map(|node| (node, None)));
    alerts_of_cluster(responses)
}

async fn list(
    request: &RequestContext,
    scope: &Scope,
    Query(query): Query<AlertQuery>,
) -> Result<AlertList, Problem> {
    let all = scope.gather(of_cluster(request)).await;
    let mut alerts = scope.alerts(&all).await?;
    alerts.retain(|alert| {
        let group = alert.group_id.as_ref().map(GroupId::as_str);
        let queue = alert.queue.as_ref().map(QueueName::as_str);
        let is_of_group = is_selected(query.group_id.as_ref(), group.or(queue));
        let hides_others = alert.kind.hides_others() && group.is_none();
        hides_others || (is_of_group && is_selected(query.queue.as_ref(), queue))
    });
    let total = alerts.len();
    alerts.truncate(query.limit.get());
    for alert in &mut alerts {
        alert.topics.clear();
        let Some(message) = alert.message_detail.take() else {
            continue;
        };
        if let Some((worker, queue)) = message.worker.zip(alert.queue.as_ref())
            && scope.sees_workers(queue).await
        {
            alert.detail += &format!(" Worker: {worker:?}.");
        }
        if may_read(request, &message.topics) {
            alert.detail += &message.text;
        }
    }
    Ok(AlertList { alerts, total })
}

operation! {
    /// Returns the lag of a group, or the depth and the rates of a queue, in the last 20 minutes.
    ///
    /// Without a parameter, it is the lag of all groups together. The client port returns samples
    /// only for a queue that you may view, or a group of which you see all sessions.
    BACKLOG: GET "/api/backlog" => serve_scoped(backlog),
    access: AdminOrPrincipals(Read),
    errors: &[KAFKA_ERRORS],
    query: BacklogQuery,
    openapi: {
        operation_id = "backlog",
        responses((status = 200, description = "The backlog", body = BacklogCurve)),
    }
}

pub(super) fn queue_rates(state: &AppState, query: &QueueRateHistoryQuery) -> Vec<QueueRate> {
    state.monitor.queue_rate_history(&query.0)
}

pub(super) fn samples(state: &AppState, backlog: &Backlog) -> Vec<BacklogSample> {
    state.monitor.backlog_samples(backlog)
}

async fn backlog(
    request: &RequestContext,
    scope: &Scope,
    Query(query): Query<BacklogQuery>,
) -> Result<BacklogCurve, Problem> {
    let monitor = &request.state().monitor;
    let backlog = match query.name {
        Some(ApiGroupId(group)) => match monitor.registry().queue_of_group(&group) {
            Some(queue) => Backlog::Queue(queue),
            None => Backlog::Group(group),
        },
        None => Backlog::AllGroups,
    };
    if !scope.sees_backlog(&backlog).await? {
        return Ok(BacklogCurve::default());
    }
    let (responses, _) = ask_all(request, &backlog, samples).await;
    let samples = responses.into_iter().flat_map(|(_, samples)| samples);
    let samples = monitor.backlog_curve(samples.collect());
    let mut rates = Vec::new();
    if let Backlog::Queue(name) = backlog {
        let (responses, _) = ask_all(request, &QueueRateHistoryQuery(name), queue_rates).await;
        rates.extend(responses.into_iter().flat_map(|(_, rates)| rates));
        rates.sort_by_key(|rate| rate.at);
    }
    Ok(BacklogCurve { samples, rates })
}
