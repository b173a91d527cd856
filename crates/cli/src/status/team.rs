//! Reports on the client port, which shows a principal only its own groups, sessions and queues.

use sluice_api_types::admin::{AlertKind, GroupList, GroupQuery, ListLimit};

use super::{
    DELAY_NOTE, REQUEST_TIMEOUT, Report, alerts_table, count_serious, display, fetch_all_alerts,
};
use crate::admin_port::{Client, Failure};
use crate::exit_status::{EXIT_ALERTS, EXIT_SUCCESS};
use crate::groups::groups_table;

/// How many of the groups with the highest lag are shown.
const MAX_GROUPS: ListLimit = ListLimit::new(10);

pub(super) async fn check(client: &Client) -> Result<Report, Failure> {
    let alerts = fetch_all_alerts(client).await?;
    let request = client.get(&["api", "groups"]);
    let request = request.query(&GroupQuery {
        limit: MAX_GROUPS,
        ..GroupQuery::default()
    });
    let groups: GroupList = client.fetch(request.timeout(REQUEST_TIMEOUT)).await?;
    let tables = alerts_table(&alerts) + &groups_table(&groups);
    let (exit_status, text) = match count_serious(&alerts.alerts) {
        0 => {
            let mut kinds = alerts.alerts.iter().map(|it| it.kind);
            let summary = if kinds.any(|kind| kind == AlertKind::BacklogUnknown) {
                "There is no warning, but the lag of some of your groups is not known."
            } else {
                "Your groups, sessions and queues need no attention."
            };
            (EXIT_SUCCESS, format!("{summary}\n\n{tables}{DELAY_NOTE}"))
        }
        serious => {
            let summary = display::summary(&[], serious);
            (EXIT_ALERTS, format!("{summary}\n\n{tables}"))
        }
    };
    Ok(Report {
        cluster: None,
        groups: Some(groups.groups),
        alerts: Some(alerts.alerts),
        usage: None,
        text,
        exit_status,
    })
}
