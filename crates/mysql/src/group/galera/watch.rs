//! Reads the group status of a Galera member.

use super::DURABLE;
use crate::{
    Error, Result, Session,
    group::GroupStatus,
    gtid::{DOMAIN, position},
    server::parameters::is_same,
};
use sempre_model::GroupView;
use std::time::{Duration, Instant};

const STATUS: &str = "SHOW GLOBAL STATUS WHERE Variable_name IN ('wsrep_ready', 'wsrep_connected', \
     'wsrep_cluster_status', 'wsrep_cluster_size', 'wsrep_local_state', 'wsrep_last_committed', \
     'wsrep_local_recv_queue', 'wsrep_local_cert_failures', 'wsrep_local_bf_aborts', \
     'wsrep_flow_control_paused_ns', 'wsrep_flow_control_active', 'wsrep_local_send_queue')";

/// `wsrep_local_state` of a member that has applied everything.
const SYNCED: &str = "4";

/// Removes an address that does not exist. The server accepts this silently unless it has closed
/// its group communication.
const REMOVE_UNKNOWN_PEER: &str =
    "SET GLOBAL wsrep_provider_options = 'gmcast.peer_addr=del:nobody'";
/// The interval between such probes.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The rule of the event after which a member may have changes that the others lack.
pub const LOCAL_CHANGES: &str = "local-changes";
/// With other values, commits or DDL stay on one member. A session takes both when it begins.
const REPLICATING: [(&str, &str); 2] = [("wsrep_on", "ON"), ("wsrep_osu_method", "TOI")];

/// The time of the last probe of a server without quorum, and whether its group communication was
/// open.
pub(crate) type CommunicationProbe = Option<(Instant, bool)>;

pub(crate) async fn read_status(
    session: &mut Session,
    side: &mut CommunicationProbe,
) -> Result<GroupStatus> {
    let status = session.query(STATUS).await?;
    let connected = status.variable("wsrep_connected") == "ON";
    let is_primary = status.variable("wsrep_cluster_status") == "Primary";
    let alone = connected && !is_primary;
    if alone && side.is_none_or(|(at, _)| at.elapsed() >= RETRY_INTERVAL) {
        let is_open = match session.run([REMOVE_UNKNOWN_PEER]).await {
            Err(Error::Server { .. }) => false,
            answer => answer.map(|()| true)?,
        };
        *side = Some((Instant::now(), is_open));
    }
    // Like the status query, both statements also work outside a group.
    let (name, due) = DURABLE;
    let select = format!(
        "SELECT @@global.{name} AS durable, @@global.gtid_binlog_pos AS logged, \
         @@global.wsrep_on AS wsrep_on, @@global.wsrep_osu_method AS wsrep_osu_method"
    );
    let variables = session.query(&select).await?;
    if variables.get("durable") != due {
        session.restore_setting(name, due).await?;
    }
    for (name, due) in REPLICATING {
        if connected && !is_same(variables.get(name), due) {
            session.restore_setting(name, due).await?;
            let text = format!(
                "clients are disconnected, because sessions that began while `{name}` was changed \
                 do not replicate their changes; run `sempre compare`"
            );
            session.repairs.report(LOCAL_CHANGES, text);
            session.disconnect_clients().await?;
        }
    }
    let last = position(status.number("wsrep_last_committed"));
    let size = u32::try_from(status.number("wsrep_cluster_size")).unwrap_or(u32::MAX);
    let view = GroupView {
        ready: status.variable("wsrep_ready") == "ON" && is_primary,
        connected,
        // Galera reconnects on every network that any member has used.
        cut: false,
        // The server has closed its group communication, for example after a failed state transfer.
        // It still answers queries, but never reconnects.
        stuck: alone && side.is_some_and(|(_, is_open)| !is_open),
        synced: status.variable("wsrep_local_state") == SYNCED,
        size,
        waits_for: Some(size.saturating_sub(1)),
        queue: status.number("wsrep_local_recv_queue"),
        conflicts: status.number("wsrep_local_cert_failures")
            + status.number("wsrep_local_bf_aborts"),
        ..GroupView::default()
    };
    Ok(GroupStatus {
        view,
        commits_wait: status.variable("wsrep_flow_control_active") == "true"
            || status.number("wsrep_local_send_queue") > 0,
        held_up: Duration::from_nanos(status.number("wsrep_flow_control_paused_ns")),
        received: last,
        applied: last,
        durable: None,
        logged: last_replicated(variables.get("logged")).map(position),
    })
}

/// The number of the group's last transaction in a list of GTIDs. Other domains are local.
fn last_replicated(gtids: &str) -> Option<u64> {
    let gtid = gtids.split(',').find(|gtid| gtid.starts_with(&format!("{DOMAIN}-")))?;
    gtid.rsplit('-').next()?.parse().ok()
}
