//! The commands that create a member: `init` and `join`.

use crate::{
    connect::{self, GlobalOptions},
    engines,
    fail::Fail,
    privileges,
};
use sempre_agent::setup;
use sempre_api::{apply_policy_changes, codes};
use sempre_model::{Engine, MemberKind, Policy, Topology, policy::PolicyError};
use sempre_net::JoinToken;

/// `KEY=VALUE`.
pub fn pair(text: &str) -> Result<(String, String), Fail> {
    match text.split_once('=') {
        Some((key, value)) if !key.trim().is_empty() => {
            Ok((key.trim().to_owned(), value.trim().to_owned()))
        }
        _ => Err(Fail::usage(
            format!("`{text}` cannot be used"),
            "it is not KEY=VALUE",
            "Write KEY=VALUE, such as lease_ttl_ms=3s; docs/reference/policy.md lists the keys.",
        )),
    }
}

/// Converts a policy error, with its error code.
pub fn policy_error(error: &PolicyError) -> Fail {
    let code = match error {
        PolicyError::UnknownKey { .. } => codes::UNKNOWN_POLICY_KEY,
        PolicyError::BadValue { .. } => codes::BAD_POLICY_VALUE,
        PolicyError::Contradiction(_) => codes::POLICY_CONTRADICTION,
    };
    Fail::coded(code, "the policy cannot be used", error.to_string())
}

/// The policy of a new cluster with these changes, `KEY=VALUE` each.
pub fn policy(engine: Engine, set: &[String]) -> Result<Policy, Fail> {
    let changes = set.iter().map(|text| pair(text)).collect::<Result<Vec<_>, _>>()?;
    let names_tls = changes.iter().any(|(key, _)| key == "client_tls");
    apply_policy_changes(&engines::driver(engine).initial_policy(names_tls), &changes)
        .map_err(|error| policy_error(&error))
}

/// `sempre init`.
pub fn init(
    global: &GlobalOptions,
    cluster: &str,
    (engine, topology): (Engine, Topology),
    set: &[String],
) -> Result<(), Fail> {
    let config = global.read_config()?;
    let (driver, policy) = (engines::driver(engine), policy(engine, set)?);
    privileges::become_member(&config)?;
    let adoption = connect::block_on(async {
        let failed = |error| Fail::agent("no cluster was created", &error);
        let adoption = setup::preview_adoption(&config, driver).await.map_err(failed)?;
        setup::init(&config, cluster, driver, topology, policy).await.map_err(failed)?;
        Ok(adoption)
    })?;
    eprintln!("created cluster `{cluster}` with {} as its first member", config.name);
    if !adoption.is_empty() {
        eprintln!(
            "`sempre run` will stop the existing server, adopt it, and start it on port {} of {}:",
            config.ports.database,
            config.addresses.join(", ")
        );
        adoption.iter().for_each(|line| eprintln!("  {line}"));
    }
    if let Some(advice) = driver.login_advice(&config) {
        eprintln!("{advice}");
    }
    eprintln!(
        "next: `sempre run` here (or `systemctl start sempre`), then `sempre token` for each further member"
    );
    Ok(())
}

/// Parses a join token from the command line.
pub fn join_token(text: &str) -> Result<JoinToken, Fail> {
    text.trim().parse().map_err(|error: sempre_net::BadToken| {
        Fail::coded(codes::TOKEN_UNKNOWN, "the token cannot be used", error.to_string())
            .next("`sempre token` on a member prints one. Copy all of it.")
            .typed()
    })
}

/// `sempre join`.
pub fn join(global: &GlobalOptions, token: &str, from_backup: Option<String>) -> Result<(), Fail> {
    let config = global.read_config()?;
    let token = join_token(token)?;
    if from_backup.is_some() && config.kind == MemberKind::Witness {
        let why = "a witness has no data";
        return Err(Fail::usage(
            "--from-backup cannot be used on a witness",
            why,
            "Remove the flag.",
        ));
    }
    privileges::become_member(&config)?;
    let unreplicated = connect::block_on(async {
        setup::join(&config, &token, from_backup)
            .await
            .map_err(|error| Fail::agent(format!("{} could not join", config.name), &error))
    })?;
    if config.kind == MemberKind::Data {
        crate::terminal::warn_unreplicated(config.name.as_str(), &unreplicated);
    }
    eprintln!("{} joined; next: `sempre run` here (or `systemctl start sempre`)", config.name);
    Ok(())
}
