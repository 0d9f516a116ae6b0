//! Warnings about members whose software can give different results for the same data.

use crate::snapshot::Snapshot;
use sempre_model::{
    Condition, MemberId, Warning,
    observation::{Database, ProcessState},
    text::abridged,
};
use std::collections::BTreeSet;

/// The beginning of the warning about server versions.
pub const DIFFERENT_VERSIONS: &str = "the members run different database versions";
/// The number of extensions that a warning names.
const NAMED_MAX: usize = 5;

type Servers<'a> = [(&'a MemberId, &'a Database)];

/// Compares the servers that are running and reachable.
pub(super) fn warnings(snapshot: &Snapshot, found: &mut Vec<Warning>) {
    snapshot.with_view(|view| {
        let servers: Vec<_> = view
            .record
            .members.values()
            .filter_map(|member| Some((&member.name, view.database(&member.name)?)))
            .filter(|(_, database)| database.process == ProcessState::Running)
            .collect();
        found.extend(differing(&servers, |d| Some(d.version_num?.to_string())).map(|list| {
            Condition::DatabaseVersionsDiffer.warning(
                format!("{DIFFERENT_VERSIONS}: {list}"),
                "results can change after a failover, and an older server may not replicate from a newer one",
                "install the same version on every member, then run `sempre restart --rolling`",
            )
        }));
        let libc = differing(&servers, |d| d.software.as_ref()?.libc.clone());
        let icu = differing(&servers, |d| d.software.as_ref()?.icu.clone());
        for (library, list) in [("libc", libc), ("ICU", icu)] {
            found.extend(list.map(|list| {
                Condition::CollationsDiffer.of(library).warning(
                    format!("the members have different versions of the {library} collations: {list}"),
                    "text may sort differently, so an index that one member wrote can miss rows on another",
                    "install the same operating system release on every member; when the primary's \
                     version changes, rebuild the indexes that use these collations",
                )
            }));
        }
        missing_extensions(&servers, found);
    });
}

/// Lists the value of each member that has one, unless all are equal.
fn differing(servers: &Servers, value: fn(&Database) -> Option<String>) -> Option<String> {
    let values: Vec<_> = servers.iter().filter_map(|(name, d)| Some((name, value(d)?))).collect();
    let list = values.iter().map(|(name, value)| format!("{name} has {value}"));
    values.iter().any(|(_, value)| *value != values[0].1).then(|| Vec::from_iter(list).join(", "))
}

fn missing_extensions(servers: &Servers, found: &mut Vec<Warning>) {
    let installed: Vec<(_, BTreeSet<_>)> = servers
        .iter()
        .filter_map(|(name, d)| Some((name, d.software.as_ref()?.extensions.as_ref()?)))
        .map(|(name, list)| (name, list.split_terminator(',').collect()))
        .collect();
    let all: BTreeSet<_> = installed.iter().flat_map(|(_, own)| own).copied().collect();
    for (name, own) in installed.iter().filter(|(_, own)| *own != all) {
        let named = abridged(all.difference(own), NAMED_MAX);
        found.push(Condition::ExtensionsMissing.of(name).warning(
            format!("{name} lacks extensions or plugins that another member has: {named}"),
            format!(
                "replication does not install them, so statements that use them can fail on {name}"
            ),
            "install the same extensions and plugins, in the same versions, on every member",
        ));
    }
}
