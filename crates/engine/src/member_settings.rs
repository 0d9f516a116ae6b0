//! The settings of a member's config file whose validity depends on the engine.

use crate::{NO_DATABASE, OptionalDriver};
use sempre_model::Tags;
use std::collections::BTreeMap;

/// Database parameters by name.
pub type Parameters = BTreeMap<String, String>;

/// Checks a member's tags and its `[parameters]`. Returns the parameters in their stored form.
pub fn check(
    driver: OptionalDriver,
    tags: &Tags,
    table: &Parameters,
) -> Result<Parameters, String> {
    let engine = driver.engine().capabilities();
    if tags.is_delayed() && !engine.delayed_standby {
        return Err(format!(
            "`replay_delay_ms`: sempre cannot keep a {} standby delayed through a failover; remove the tag",
            engine.name
        ));
    }
    if driver.engine().default_topology().shares_data()
        && (tags.spare || tags.no_sync || tags.replicate_from.is_some())
    {
        return Err(
            "`spare`, `no_sync`, `replicate_from`: each data member of an NDB Cluster holds a \
             synchronous copy; remove the tag"
                .into(),
        );
    }
    let mut all = Parameters::new();
    for (name, value) in table {
        let driver = driver.0.ok_or_else(|| format!("`[parameters]`: {NO_DATABASE}"))?;
        let name = driver.parameter_name(name);
        let stored = driver.member_parameter(&name, value);
        let stored = stored.map_err(|why| format!("`[parameters]`: {why}"))?;
        if stored.is_some_and(|value| all.insert(name.clone(), value).is_some()) {
            return Err(format!("`[parameters]`: `{name}` is set twice"));
        }
    }
    Ok(all)
}

/// The reason why a member may not have its own value of a parameter.
pub fn must_be_equal(name: &str) -> String {
    format!(
        "`{name}` must be the same on all members; set it with `sempre config set parameters.{name}=VALUE`"
    )
}

/// The cluster's parameters, overridden by a member's.
pub fn merge(cluster: &Parameters, own: &Parameters) -> Parameters {
    let mut all = cluster.clone();
    // An earlier release stored names in any case.
    all.retain(|name, _| !own.contains_key(&name.to_ascii_lowercase()));
    all.extend(own.clone());
    all
}

/// Refuses NAT where the databases have their own list of members. Each of them listens on its
/// address in that list, or finds itself by it.
pub fn check_nat(is_behind_nat: bool, topology: sempre_model::Topology) -> Result<(), String> {
    if is_behind_nat && !topology.has_standbys() {
        return Err("`listen_addresses`: a member of a group, a replica set or an NDB Cluster \
                    cannot be behind NAT; remove the key, and list addresses of this machine in \
                    `addresses`"
            .into());
    }
    Ok(())
}
