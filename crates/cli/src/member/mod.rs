//! The commands that create a member: `init` and `join`.

pub mod daemon;
pub mod device_helper;
pub mod init;
pub mod recover;

use crate::{
    connect::{self, GlobalOptions},
    engines, privileges,
    terminal::{fail::Fail, output::advise},
};
use sempre_agent::setup;
use sempre_api::{Action, apply_policy_changes, codes};
use sempre_engine::validate::configuration;
use sempre_member::{Inherited, MemberDir};
use sempre_model::{Engine, MemberKind, Policy, command::Change, policy::PolicyError};
use sempre_net::JoinToken;
use std::collections::BTreeMap;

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
    let initial = engines::driver(engine).0.map(|it| it.initial_policy(names_tls));
    apply_policy_changes(&initial.unwrap_or_default(), &changes)
        .map_err(|error| policy_error(&error))
}

/// The policy of a new cluster, and the change that sets the database parameters among `set`.
pub fn settings(engine: Engine, set: &[String]) -> Result<(Policy, Option<Change>), Fail> {
    let (mut keys, mut parameters) = (Vec::new(), BTreeMap::new());
    let is_prefix = |prefix: &str| prefix == "parameters" || engine.accepts_prefix(prefix);
    for text in set {
        let (key, value) = pair(text)?;
        match key.split_once('.').filter(|(prefix, _)| is_prefix(prefix)) {
            Some((_, name)) => drop(parameters.insert(name.to_owned(), Some(value))),
            None => keys.push(text.clone()),
        }
    }
    let driver = engines::driver(engine);
    let change = (!parameters.is_empty())
        .then(|| configuration(driver, &Default::default(), Action::SetParameters(parameters)));
    Ok((policy(engine, &keys)?, change.transpose()?.map(|(change, _)| change)))
}

/// What clients of an adopted server need to know.
pub fn describe(inherited: &Inherited, routed_port: u16) -> Vec<String> {
    let sockets = inherited.sockets.iter().map(|it| format!("kept: the socket {}", it.display()));
    let addresses = inherited.addresses.iter().map(|it| format!("kept: the listen address {it}"));
    let certificate = inherited.certificate.iter().map(|(file, _)| format!(
        "warning: only the routed ports of this member present {}; clients that verify it must use \
         port {routed_port}, or trust the cluster's CA",
        file.display()
    ));
    let warnings = inherited.warnings.iter().map(|it| format!("warning: {it}"));
    sockets.chain(addresses).chain(certificate).chain(warnings).collect()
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
    let (unreplicated, missing_members) = connect::block_on(async {
        let joined = async {
            let answer = setup::join(&config, &token, from_backup).await?;
            let engine =
                MemberDir::new(&config).identity()?.map(|it| it.engine).unwrap_or_default();
            if let Some(inherited) = setup::inherited(&config, engines::driver(engine)).await {
                inherited.write(&config)?;
            }
            Ok(answer)
        };
        joined.await.map_err(|error| Fail::agent(format!("{} could not join", config.name), &error))
    })?;
    if config.kind == MemberKind::Data {
        crate::terminal::warn_unreplicated(config.name.as_str(), &unreplicated);
    }
    if let Some(missing) = missing_members {
        eprintln!(
            "warning: an NDB Cluster needs a witness and two or four data members, so {} runs no node yet; join {missing}",
            config.name
        );
    }
    let name = &config.name;
    advise(&format!("{name} joined; next: `sempre run` here (or `systemctl start sempre`)"));
    Ok(())
}

/// A password that needs no escaping, and that has each class of character for password policies.
pub fn random_password() -> String {
    format!("Pw-1{:032x}", rand::random::<u128>())
}
