//! Turns a member's server into a stand-alone one. This is the reverse of [`crate::adopt`].

use crate::{
    ADMIN_ROLE, Error, Instance, REPLICATION_ROLE, Result, Settings,
    adopt::{ORIGINAL, SESSION_SETTINGS, kept_defaults, rules},
    files,
    parameters::{ConfigFile, is_managed, parse_boolean, parse_integer},
    server::settings::quote,
};
use std::{
    collections::BTreeMap,
    fs,
    ops::Range,
    path::{Path, PathBuf},
};

type Values = BTreeMap<String, String>;

/// The managed parameters whose values from `ALTER SYSTEM` return. The others locate the server, or
/// belong to a replication that has ended.
const RESTORED: [&str; 4] =
    ["cluster_name", "max_slot_wal_keep_size", "restart_after_crash", "wal_log_hints"];
/// The parameters with which a server waits for another one, or follows it.
const OTHER_SERVERS: [&str; 4] = [
    "synchronous_standby_names",
    "synchronized_standby_slots",
    "primary_conninfo",
    "primary_slot_name",
];
/// The parameters with which a copy would follow the cluster's archive, delete from it, or promote
/// itself.
const OF_RECOVERY: [&str; 4] =
    ["archive_cleanup_command", "promote_trigger_file", "recovery_end_command", "restore_command"];
/// The database OID in a slot's `state` file, after a header of 16 bytes and the name. It is zero
/// for a physical slot.
const SLOT_DATABASE: Range<usize> = 80..84;
/// PostgreSQL's default of `max_replication_slots`.
const DEFAULT_SLOTS: u64 = 10;

/// The configuration of the stand-alone server.
#[derive(Debug)]
pub struct Standalone {
    /// The parameters before the adoption, or those of a packaged server that was not adopted.
    pub before: Values,
    /// The parameters from now on.
    pub after: Values,
    /// The lines for `postgresql.auto.conf` that lead to them.
    pub lines: String,
}

/// A replication slot in the data directory.
struct StoredSlot {
    dir: PathBuf,
    is_logical: bool,
    is_managed: bool,
}

/// The parameters of a configuration file and its includes. A missing file has none.
pub fn read_parameters(file: &Path) -> Result<Values> {
    Ok(ConfigFile::read([file])?.values)
}

/// One line of a configuration file.
pub fn line(name: &str, value: &str) -> String {
    format!("{name} = {}\n", quote(value))
}

/// Whether `pg_hba.conf` or `pg_ident.conf` has the rules of this text.
pub fn has_rules(file: &Path, text: &str) -> bool {
    rules::read(file).is_ok_and(|found| found == rules::parse(text))
        || fs::read_to_string(file).is_ok_and(|found| rules::parse(&found) == rules::parse(text))
}

impl Instance {
    /// Plans the parameters of a server that reads `config_file`. `wanted` has the cluster's
    /// parameters, and the addresses of the server.
    pub fn standalone(
        &self,
        config_file: &Path,
        mut wanted: Values,
        is_copy: bool,
    ) -> Result<Standalone> {
        let base = read_parameters(config_file)?;
        let altered = read_parameters(&self.auto_conf())?;
        let original = read_parameters(&self.auto_conf().with_added_extension(ORIGINAL))?;
        let mut after = base.clone();
        after.extend(self.own_parameters().into_iter().filter(|(name, _)| !is_managed(name)));
        after.extend(original.clone().into_iter().filter(|(name, _)| RESTORED.contains(&&**name)));
        // An adoption stores these defaults only to override those of sempre.
        let defaults = kept_defaults(self.installation.major, &after);
        wanted.retain(|name, value| defaults.get(name) != Some(&*value));
        // A member always encrypts, so its parameters may name a certificate without `ssl`.
        if wanted.contains_key("ssl_cert_file") {
            after.insert("ssl".into(), "on".into());
        }
        after.extend(wanted.into_iter().map(|(name, value)| (name.to_ascii_lowercase(), value)));
        after.extend(altered.clone());
        for name in OTHER_SERVERS {
            after.entry(name.into()).and_modify(String::clear);
        }
        let slots: Vec<_> = self.stored_slots()?.into_iter().filter(|it| !it.is_managed).collect();
        let mut floors = Vec::new();
        if slots.len() as u64 > DEFAULT_SLOTS || after.contains_key("max_replication_slots") {
            floors.push(("max_replication_slots", slots.len() as u64));
        }
        if slots.iter().any(|slot| slot.is_logical) {
            after.insert("wal_level".into(), "logical".into());
        } else if (is_copy || !slots.is_empty())
            && after.get("wal_level").is_some_and(|it| it == "minimal")
        {
            after.insert("wal_level".into(), "replica".into());
        }
        if is_copy {
            isolate(&mut after);
            floors.extend(self.control_data()?.floors);
            if after.get("hot_standby").is_some_and(|it| parse_boolean(it) == Some(false)) {
                after.insert("hot_standby".into(), "on".into());
            }
        }
        for (name, floor) in floors {
            if after.get(name).and_then(|value| parse_integer(value)).unwrap_or(0) < floor {
                after.insert(name.into(), floor.to_string());
            }
        }
        let is_new = |(name, value): &(&String, &String)| {
            altered.get(*name).or(base.get(*name)) != Some(*value)
        };
        let lines = after.iter().filter(is_new).map(|(name, value)| line(name, value)).collect();
        Ok(Standalone { before: base.into_iter().chain(original).collect(), after, lines })
    }

    /// Removes the roles and the slots of sempre from the stopped server. A copy stays in recovery,
    /// so it keeps the roles: a promotion would write WAL that conflicts with the cluster's.
    pub async fn detach(&self, parameters: &Values, is_copy: bool) -> Result<()> {
        // After a crash, the agent may have started the only member as a standby.
        self.signal_role(is_copy)?;
        // No server runs, but another process may have the ID of a crashed one.
        files::remove_file(&self.layout.data_dir.join("postmaster.pid"))?;
        if !is_copy {
            self.write_config(&Settings { parameters: parameters.clone(), ..Settings::primary() })
                .await?;
            self.single_user(&format!("{SESSION_SETTINGS}{};\n", drop_roles())).await?;
        }
        for slot in self.stored_slots()?.into_iter().filter(|slot| slot.is_managed) {
            // The server does not start with half a slot, but removes one that has this suffix.
            let dropped = slot.dir.with_added_extension("tmp");
            files::remove_tree(&dropped)?;
            fs::rename(&slot.dir, &dropped).map_err(Error::io("rename", &slot.dir))?;
            files::sync_parent(&dropped)?;
            files::remove_tree(&dropped)?;
        }
        Ok(())
    }

    fn stored_slots(&self) -> Result<Vec<StoredSlot>> {
        let parent = self.layout.data_dir.join("pg_replslot");
        let mut slots = Vec::new();
        for entry in fs::read_dir(&parent).map_err(Error::io("read", &parent))?.flatten() {
            let dir = entry.path();
            // A running server may have dropped the slot.
            let Ok(state) = fs::read(dir.join("state")) else { continue };
            let is_logical =
                state.get(SLOT_DATABASE).is_some_and(|oid| oid.iter().any(|it| *it != 0));
            let is_managed =
                !is_logical && entry.file_name().to_string_lossy().starts_with("sempre_");
            if dir.extension().is_none() {
                slots.push(StoredSlot { dir, is_logical, is_managed });
            }
        }
        Ok(slots)
    }
}

/// Keeps a copy away from what the cluster still uses. After a promotion, it would put a newer
/// timeline into the cluster's archive, and take the changes of the cluster's subscriptions.
fn isolate(values: &mut Values) {
    for name in OF_RECOVERY {
        values.entry(name.into()).and_modify(String::clear);
    }
    values.entry("archive_mode".into()).and_modify(|it| *it = "off".into());
    values.insert("max_logical_replication_workers".into(), "0".into());
}

/// The statement that drops both roles. Their objects go to the bootstrap superuser, whose OID is 10.
/// A role that has objects in another database loses its login instead.
fn drop_roles() -> String {
    format!(
        "DO $$DECLARE r record; BEGIN FOR r IN SELECT oid, rolname FROM pg_roles \
         WHERE oid <> 10 AND rolname IN ('{REPLICATION_ROLE}', '{ADMIN_ROLE}') LOOP \
         EXECUTE format('REASSIGN OWNED BY %I TO %I', r.rolname, pg_get_userbyid(10)); \
         EXECUTE format('DROP OWNED BY %I', r.rolname); \
         IF EXISTS (SELECT FROM pg_shdepend \
         WHERE refclassid = 'pg_authid'::regclass AND refobjid = r.oid) \
         THEN EXECUTE format('ALTER ROLE %I NOLOGIN PASSWORD NULL', r.rolname); \
         ELSE EXECUTE format('DROP ROLE %I', r.rolname); END IF; END LOOP; END$$"
    )
}
