//! Checks of a configuration with the server binary, before a change, a restart or an adoption.

use crate::{
    POSTGRESQL, PostgresServer,
    server::{describe, encryption_of},
};
use anyhow::{Result, bail, ensure};
use sempre_api::{Action, ActionError, codes};
use sempre_consensus::COMMAND_BYTES_MAX;
use sempre_engine::{
    Candidate, Driver,
    validate::{UNCHANGED, unchecked},
};
use sempre_member::Config;
use sempre_model::ClusterState;
use sempre_postgres::{
    DataDir, Encryption, Installation, Instance, adopt::Import, parameters::Configuration,
};
use std::collections::BTreeSet;

/// Checks a candidate with a trial start.
pub async fn check_change(
    instance: &Instance,
    current: &ClusterState,
    candidate: &Candidate,
) -> Result<(), ActionError> {
    let (parameters, hba) = (candidate.parameters.clone(), candidate.hba.clone());
    let next = &ClusterState { parameters, hba, ..current.clone() };
    let own_certificate = current.member(&instance.me).is_some_and(|me| me.own_certificate);
    let check = async |record: &ClusterState, before: &ClusterState| {
        let rules = instance.client_rules(&record.hba)?;
        let configuration = Configuration { parameters: record.parameters.clone(), rules };
        let changed = configuration.changed_from(&before.parameters);
        instance
            .check_change(&configuration, encryption_of(record, own_certificate), &changed)
            .await
    };
    let refusal = match check(next, current).await {
        Ok(None) => return Ok(()),
        Ok(Some(rejection)) if rejection.in_rules => {
            codes::BAD_HBA.error(UNCHANGED, rejection.reason)
        }
        Ok(Some(rejection)) => codes::BAD_PARAMETER.error(UNCHANGED, rejection.reason),
        Err(error) => unchecked(error),
    };
    // A configuration that already fails can be undone one parameter at a time.
    if candidate.only_resets(current) && !matches!(check(current, current).await, Ok(None)) {
        return Ok(());
    }
    Err(refusal)
}

/// Checks the installed programs, and tries the configurations that the next start can use.
pub async fn check_restart(server: &PostgresServer) -> Result<()> {
    let instance: &Instance = &server.instance;
    let record = server.record();
    let running = &instance.installation;
    let installed = Installation::at(&running.bin_dir)?;
    ensure!(
        installed.major == running.major,
        "{} now has PostgreSQL {}, but the data directory has version {}",
        running.bin_dir.display(),
        installed.major,
        running.major
    );
    let last = instance.last_good();
    let earlier_rules = last.accepted.as_ref().map(|it| it.rules.clone()).unwrap_or_default();
    let rules = instance.client_rules(&record.hba).unwrap_or_else(|_| earlier_rules.clone());
    let mut candidates = vec![Configuration { parameters: server.parameters(&record), rules }];
    candidates.extend(last.accepted);
    candidates
        .extend(last.started.map(|parameters| Configuration { parameters, rules: earlier_rules }));
    candidates.dedup();
    let mut reason = String::new();
    for candidate in candidates {
        let parameters = candidate.parameters.clone();
        let state = ClusterState { parameters, ..ClusterState::default() };
        let encryption = encryption_of(&state, server.own_certificate());
        match instance.check_start(&candidate, encryption, &BTreeSet::new()).await {
            Ok(None) => return Ok(()),
            Ok(Some(rejection)) => reason = rejection.reason,
            // A trial needs disk space and a readable control file. It says nothing without them.
            Err(error) => {
                tracing::warn!(%error, "the restart is allowed without a trial start");
                return Ok(());
            }
        }
    }
    bail!("PostgreSQL rejects its configuration: {reason}")
}

/// The names of the PostgreSQL parameters that an action sets or resets.
pub fn named_parameters(action: &Action) -> BTreeSet<String> {
    match action {
        Action::SetParameters(parameters) => {
            parameters.keys().map(|name| POSTGRESQL.parameter_name(name)).collect()
        }
        Action::Together(parts) => parts.iter().flat_map(named_parameters).collect(),
        _ => BTreeSet::new(),
    }
}

/// Checks the server that `init` would adopt, and describes the import of its configuration.
pub async fn preview_adoption(config: &Config) -> Result<Vec<String>> {
    // The daemon reports a missing installation and a data directory that it cannot use.
    let Ok(installation) = Installation::find(config.postgres.bin_dir.as_deref(), None) else {
        return Ok(Vec::new());
    };
    let instance = describe(config, installation, config.local_addresses().to_vec());
    if !matches!(instance.inspect(), DataDir::Present(_)) {
        return Ok(Vec::new());
    }
    let checked = async {
        let import = instance.plan_import().await?;
        check_import(&instance, &import, &ClusterState::default()).await?;
        let (mut lines, unlogged) = (import.describe(), instance.unlogged_before_adoption().await);
        lines.extend(sempre_model::unreplicated::missing_on("another member", &unlogged));
        anyhow::Ok(lines)
    };
    checked.await.map_err(|error| {
        let refusal =
            codes::DATABASE_DOES_NOT_START.error("no cluster was created", error.to_string());
        refusal.next("Correct what is named above, then run `sempre init` again.").into()
    })
}

/// Checks that an adopted server starts with its imported configuration. Parameters and lines that
/// the cluster already has take precedence.
pub(crate) async fn check_import(
    instance: &Instance,
    import: &Import,
    record: &ClusterState,
) -> Result<()> {
    let bytes = serde_json::to_vec(&(&import.parameters, import.shared_hba()))?.len();
    // The rest of the command describes the import.
    let limit = COMMAND_BYTES_MAX / 4 * 3;
    if bytes > limit {
        bail!("the server's configuration has {bytes} bytes, and at most {limit} can be imported");
    }
    let mut parameters = import.parameters.clone();
    parameters.extend(record.parameters.clone());
    let merged = ClusterState { parameters, ..ClusterState::default() };
    let encryption = match encryption_of(&merged, false) {
        Encryption::Mutual if !instance.member_pem().exists() => Encryption::Off,
        encryption => encryption,
    };
    let rules =
        instance.client_rules(if record.hba.is_empty() { &import.hba } else { &record.hba })?;
    let configuration = Configuration { parameters: merged.parameters, rules };
    Ok(instance.check_adoption(&configuration, encryption).await?)
}
