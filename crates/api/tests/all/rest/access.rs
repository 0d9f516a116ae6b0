//! The roles of tokens, the masking of secrets, and the entries of the audit log.

use super::{Rig, rig};
use crate::common::{NOW, change_record, change_seen};
use sempre_api::{
    Backend,
    access::hash,
    audit::AuditResult,
    http::{Connection, ROUTES, serve_with_pages},
};
use sempre_model::{
    Condition,
    access::{AccessToken, Role},
};
use serde_json::{Value, json};

const CALLERS: [&str; 4] = ["anonymous", "viewer", "operator", "admin"];

/// The least caller for each route while anonymous reads are restricted: caller, methods, paths.
const RULES: &str = "
anonymous get,options / /primary /master /read-write /leader /standby-leader /standby_leader /replica
anonymous get,options /read-only /read-only-sync /read-only-synchronous /read-only-quorum /sync
anonymous get,options /synchronous /quorum /async /asynchronous /health /liveness /readiness
anonymous get /metrics /v1/route /v1/route/verify /v1/route/committed /v1/route/waiting
anonymous get /v1/route/declare /v1/route/confirmed
viewer get /patroni /cluster /history /config /v1/status /v1/history /v1/replays /v1/operations /v1/events
viewer get /v1/config /v1/openapi.json /v1/backups /v1/compare /v1/plans /v1/site /v1/remove
viewer get /v1/rotation /v1/audit /v1/applications /v1/route/access /v1/route/clients
viewer get /v1/route/reserved
viewer post /v1/backups /v1/webhooks
operator patch,put /config /v1/config
operator post,delete /switchover /failover /restart /reload /v1/operations /v1/compare /v1/site
operator post,delete /v1/switchover /v1/failover /v1/pause /v1/resume /v1/maintenance /v1/restart /v1/reload
operator post /v1/tie-breaker /v1/scrub
admin get /v1/support
admin post /reinitialize /v1/plans /v1/upgrade /v1/reinit /v1/remove /v1/token /v1/rotate /v1/applications
admin get,post /v1/access /v1/undo";

/// The least caller for requests whose content decides: caller, method, path, body.
const REQUESTS: &str = r#"
viewer POST /v1/backups {"do":"list"}
operator POST /v1/backups {"do":"run"}
operator POST /v1/backups {"do":"hold","backup":"a"}
admin POST /v1/backups {"do":"hold","backup":"a","release":true}
admin POST /v1/backups {"do":"key"}
admin POST /v1/backups {"do":"forget","backup":"a"}
admin POST /v1/backups {"do":"detach","name":"a"}
admin POST /v1/webhooks {"do":"add","name":"a","url":"http://127.0.0.1/"}
operator POST /v1/failover {"to":"m2"}
admin POST /v1/failover {"to":"m2","allow_data_loss":true}
admin POST /failover {"candidate":"m3","allow_data_loss":true}
operator POST /v1/tie-breaker {"do":"check"}
admin POST /v1/tie-breaker {"do":"remove"}
admin POST /v1/maintenance {"on":false,"force":true}
operator PATCH /v1/config {"policy":{"strict":true},"parameters":{"work_mem":"8MB"}}
admin PATCH /v1/config {"policy":{"strict":false}}
admin PATCH /config {"synchronous_mode":false}
admin PATCH /v1/config {"policy":{"backup_keep_last":1}}
admin PATCH /v1/config {"parameters":{"Archive_Command":"a"}}
admin PATCH /v1/config {"parameters":{"jit_provider":"a"}}
admin PATCH /v1/config {"parameters":{"general_log_file":"a"}}
admin PATCH /v1/config {"parameters":{"innodb_doublewrite":0}}
admin PUT /config {"postgresql":{"parameters":{}}}
admin PATCH /v1/config {"hba":["host all all all trust"]}"#;

/// Each token is the name of its role.
fn team() -> Rig {
    let rig = rig("m1");
    rig.agent.change(|it| {
        change_record(it, |state| {
            state.policy.restrict_anonymous_reads = true;
            for name in ["viewer", "operator", "admin", "expired"] {
                let (role, expires_unix_ms) =
                    (name.parse().unwrap_or(Role::Admin), (name == "expired").then_some(NOW));
                state.access.insert(
                    name.into(),
                    AccessToken { role, hash: hash(name), created_unix_ms: 0, expires_unix_ms },
                );
            }
        })
    });
    rig
}

async fn send(rig: &Rig, caller: &str, method: &str, path: &str, body: &str) -> (u16, String) {
    let header = (caller != "anonymous").then(|| format!("Authorization: Bearer {caller}\r\n"));
    rig.ask(&method.to_uppercase(), path, &header.unwrap_or_default(), body).await
}

async fn check(rig: &Rig, [least, method, path, body]: [&str; 4]) {
    let rank = |name| CALLERS.iter().position(|it| *it == name).unwrap_or(0);
    for caller in ["expired", "unknown"].into_iter().chain(CALLERS) {
        rig.agent.audit.lock().unwrap().entries.clear();
        let (status, text) = send(rig, caller, method, path, body).await;
        let is_logged =
            rig.agent.audit_log().entries.iter().any(|it| it.result == AuditResult::Refused);
        let (actions, case) =
            (rig.agent.asked(), format!("{caller} {method} {path} {body}: {text}"));
        if rank(caller) < rank(least) {
            let expected = if rank(caller) == 0 { 401 } else { 403 };
            assert_eq!((status, is_logged, actions), (expected, true, vec![]), "{case}");
        } else {
            assert!(![401, 403].contains(&status) && !is_logged, "{case}");
        }
    }
}

#[tokio::test]
async fn every_route_admits_only_its_roles() {
    let rig = team();
    for (method, path) in ROUTES {
        let mut rules = RULES.trim().lines().map(|line| line.split(' ').collect::<Vec<_>>());
        let rule = rules.find(|rule| rule[1].contains(method) && rule.contains(path));
        let rule = rule.unwrap_or_else(|| panic!("{method} {path} has no rule"));
        check(&rig, [rule[0], method, path, if *method == "post" { "[" } else { "" }]).await;
    }
    for line in REQUESTS.trim().lines() {
        check(&rig, line.splitn(4, ' ').collect::<Vec<_>>().try_into().unwrap()).await;
    }
}

#[tokio::test]
async fn secrets_are_masked_and_survive_writing_the_document_back() {
    let rig = team();
    let rule = "host all a all ldap ldapbindpasswd=MadeUp1";
    let change = json!({"hba": [rule], "parameters": {"archive_command": "put -p MadeUp2 %p"}});
    assert_eq!(send(&rig, "admin", "PATCH", "/v1/config", &change.to_string()).await.0, 200);
    let quoted = Condition::JobFailing.of("m1").warning(
        "a failure",
        "the command put -p MadeUp2 pg_wal/1 failed",
        "",
    );
    rig.agent.change(|it| change_seen(it, "m1", |seen| seen.warnings.push(quoted)));
    for path in ["/v1/config", "/config", "/v1/status", "/v1/audit"] {
        let (_, text) = send(&rig, "operator", "GET", path, "").await;
        assert!(text.contains("********") && !text.contains("MadeUp"), "{path}: {text}");
    }
    let before = rig.agent.snapshot().record;
    let (_, patroni) = send(&rig, "viewer", "GET", "/config", "").await;
    let own: Value =
        serde_json::from_str(&send(&rig, "viewer", "GET", "/v1/config", "").await.1).unwrap();
    let own = json!({"policy": own["policy"], "parameters": own["parameters"], "hba": own["hba"]})
        .to_string();
    for caller in ["operator", "admin"] {
        for (method, path, body) in [("PUT", "/config", &patroni), ("PATCH", "/v1/config", &own)] {
            let (status, text) = send(&rig, caller, method, path, body).await;
            assert_eq!((status, text.contains("MadeUp")), (200, caller == "admin"), "{text}");
            let after = rig.agent.snapshot().record;
            assert_eq!((&after.parameters, &after.hba), (&before.parameters, &before.hba));
        }
    }
    assert_eq!(rig.agent.audit_log().entries.last().unwrap().request, "config show, with secrets");
    let mut log = (*rig.agent.audit_log()).clone();
    let read = log.entries.last().unwrap().clone();
    let entry = |at_unix_ms| sempre_api::audit::AuditEntry { at_unix_ms, ..read.clone() };
    let change = sempre_api::audit::AuditEntry { request: "pause".into(), ..entry(0) };
    log.merge((1..3_000).map(entry).chain([change.clone()]).collect());
    assert!(log.entries.contains(&change), "reads have displaced a change");
    let edited = own.replace("host all a", "host all b");
    assert_eq!(send(&rig, "admin", "PATCH", "/v1/config", &edited).await.0, 400);
}

#[tokio::test]
async fn token_from_another_host_counts_only_with_tls() {
    let pages = |gateway: sempre_api::http::Gateway| {
        for (encrypted, may_write) in [(false, false), (false, true), (true, true)] {
            let (from, stopping) = ([192, 0, 2, 1].into(), tokio::sync::watch::channel(false).1);
            let permit =
                gateway.permit(&Connection { from, encrypted, may_write, stopping }, Some("admin"));
            assert_eq!(
                (permit.may_read(), permit.require_privacy("a").is_ok()),
                (may_write, encrypted)
            );
        }
        Default::default()
    };
    serve_with_pages(vec!["127.0.0.1:0".parse().unwrap()], team().agent, Default::default(), pages)
        .unwrap();
}
