//! Translates Patroni's settings. Each translated key is removed from its document, and all that
//! remains is reported, so no key is dropped silently. Values are not reported: they may be secret.

use crate::engines;
use sempre_api::{policy_edit::patroni, units};
use sempre_model::{Engine, MemberId, member::Ports};
use sempre_postgres::parameters::{parse_boolean, parse_integer};
use serde_json::Value;
use std::{collections::BTreeMap, path::PathBuf};
use toml::Table;

/// Parameters that Patroni takes only from its dynamic configuration.
const DYNAMIC_ONLY: &str = "max_connections max_locks_per_transaction max_prepared_transactions \
    max_replication_slots max_wal_senders max_worker_processes track_commit_timestamp \
    wal_keep_size wal_level";

/// Keys without an equivalent, separated by spaces, with the reason.
const REASONS: [(&str, &str); 12] = [
    (
        "namespace etcd etcd3 consul zookeeper exhibitor raft kubernetes",
        "the members vote; there is no external store",
    ),
    ("bootstrap", "it applies only to a new cluster; the running configuration was read instead"),
    ("ttl", "sempre keeps its much shorter lease; see lease_ttl_ms"),
    ("log", "the agent logs to standard error; see `sempre run --log-format json`"),
    ("watchdog", "the guard stops a primary whose lease expires"),
    (
        "ctl restapi.authentication restapi.auth restapi.verify_client restapi.allowlist",
        "changes need the token in rest.token, and reads need nothing",
    ),
    (
        "postgresql.authentication postgresql.pgpass",
        "sempre creates its own roles; these roles stay in the database",
    ),
    (
        "postgresql.listen restapi.listen",
        "sempre listens on `addresses` with the same port, and an adopted server keeps its own too",
    ),
    (
        "postgresql.create_replica_methods postgresql.basebackup",
        "standbys are cloned from a member or from a sempre repository",
    ),
    (
        "postgresql.callbacks.on_restart postgresql.callbacks.on_reload",
        "only on_start, on_stop and on_role_change exist",
    ),
    ("tags.sync_priority", "the tag `priority` also orders synchronous standbys"),
    ("pause", "the new cluster is not paused"),
];

/// What the translation needs to know about this machine.
pub struct Machine {
    pub dir: PathBuf,
    pub data_dir: PathBuf,
    /// The owner of the data directory.
    pub user: String,
    /// Whether another program listens on this host and port.
    pub is_taken: fn(&str, u16) -> bool,
    pub find_program: fn(&str) -> Option<PathBuf>,
}

/// The translation for one member.
#[derive(Debug, Default)]
pub struct Import {
    /// The text of the config file.
    pub config: String,
    /// Whether that text has commands or parameters.
    pub is_private: bool,
    /// `KEY=VALUE` for `sempre init`.
    pub policy: Vec<String>,
    /// `KEY=VALUE` for `sempre config set`, once the cluster runs.
    pub later: Vec<String>,
    /// The keys without an equivalent, with the reason.
    pub dropped: BTreeMap<String, String>,
    pub notes: Vec<String>,
    pub scope: String,
    pub leader: String,
    pub is_leader: bool,
    /// The names of the slots that Patroni keeps for its members.
    pub member_slots: Vec<String>,
    pub superuser: String,
    pub address: String,
    pub port: u16,
    pub bin_dir: Option<PathBuf>,
    /// The directory of `postgresql.conf`.
    pub config_dir: PathBuf,
}

/// A scalar as text.
pub fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        Value::Bool(flag) => Some(if *flag { "on" } else { "off" }.into()),
        _ => None,
    }
}

/// Removes a scalar. Another kind of value stays, and is reported.
fn take(section: &mut Value, key: &str) -> Option<String> {
    let found = text(&section[key])?;
    section.as_object_mut()?.remove(key);
    Some(found)
}

fn take_parsed<T>(
    section: &mut Value,
    key: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, String> {
    let parsed = |value: String| parse(&value).ok_or(format!("`{value}` is not valid for `{key}`"));
    take(section, key).map(parsed).transpose()
}

/// The mapping at `key`, which is created if it is absent.
fn section<'a>(parent: &'a mut Value, key: &str) -> Result<&'a mut Value, String> {
    let found = &mut parent[key];
    match found.is_object() || found.is_null() {
        true => Ok(found),
        false => Err(format!("`{key}` is not a mapping")),
    }
}

fn keys(section: &Value) -> Vec<String> {
    section.as_object().into_iter().flat_map(|map| map.keys().cloned()).collect()
}

/// The nearest name that a member may have.
fn member_name(name: &str) -> String {
    let allowed = |c: char| if c.is_ascii_alphanumeric() || c == '_' { c } else { '-' };
    let prefix = if name.starts_with(|c: char| c.is_ascii_alphabetic()) { "" } else { "m" };
    prefix.chars().chain(name.to_lowercase().chars().map(allowed)).take(MemberId::MAX_LEN).collect()
}

/// The slot that Patroni keeps for a member.
fn slot_name(member: &str) -> String {
    let translated = member
        .to_lowercase()
        .chars()
        .map(|c| match c {
            'a'..='z' | '0'..='9' | '_' => c.to_string(),
            '-' | '.' => "_".into(),
            _ => format!("u{:04}", u32::from(c)),
        })
        .collect::<String>();
    translated.chars().take(63).collect()
}

/// Translates a member's file and Patroni's responses to `/patroni`, `/config` and `/cluster`.
pub fn translate(
    mut local: Value,
    own: &Value,
    mut dynamic: Value,
    cluster: &Value,
    machine: &Machine,
) -> Result<Import, String> {
    let name = text(&own["patroni"]["name"]).or(text(&local["name"])).unwrap_or_default();
    let scope =
        text(&own["patroni"]["scope"]).filter(|_| own["sempre"].is_null() && dynamic.is_object());
    let scope = scope.ok_or("the REST API that answered is not Patroni's")?;
    for (key, running) in [("name", &name), ("scope", &scope)] {
        if let Some(written) = take(&mut local, key).filter(|written| written != running) {
            return Err(format!(
                "the file has the {key} `{written}`, but Patroni reports `{running}`"
            ));
        }
    }
    if !local["citus"].is_null() || !keys(&dynamic["standby_cluster"]).is_empty() {
        return Err("Citus clusters and standby clusters are not supported".into());
    }
    let members = cluster["members"].as_array().map_or(&[][..], Vec::as_slice);
    let names: Vec<_> = members.iter().filter_map(|member| text(&member["name"])).collect();
    let me = members.iter().find(|member| member["name"] == name.as_str());
    let me = me.ok_or(format!("`{name}` is not a member of the Patroni cluster"))?;
    let leader = members.iter().find(|member| member["role"] == "leader");
    let leader =
        leader.and_then(|m| text(&m["name"])).ok_or("the Patroni cluster has no leader")?;
    let own_name = member_name(&name);
    if let Some(other) = names.iter().find(|n| **n != name && member_name(n) == own_name) {
        return Err(format!("`{name}` and `{other}` would both be named `{own_name}`"));
    }
    let port = |text: &str| text.rsplit(':').next()?.split('/').next()?.parse::<u16>().ok();
    let superuser = text(&local["postgresql"]["authentication"]["superuser"]["username"]);
    let mut import = Import {
        is_leader: leader == name,
        member_slots: names.iter().map(|name| slot_name(name)).collect(),
        superuser: superuser.unwrap_or_else(|| machine.user.clone()),
        address: text(&me["host"]).ok_or("Patroni reports no address for this member")?,
        port: text(&me["port"]).and_then(|text| port(&text)).unwrap_or(Ports::default().database),
        leader,
        scope,
        ..Import::default()
    };
    if own_name != name {
        import.notes.push(format!("The member `{name}` is named `{own_name}` in sempre."));
    }
    if names.len() == 2 {
        import.notes.push("Two members tolerate no failure. Add a witness as the third.".into());
    }
    let mut config = Table::new();
    config.insert("name".into(), own_name.into());
    config.insert("dir".into(), machine.dir.display().to_string().into());
    config.insert("addresses".into(), vec![import.address.clone()].into());
    config.insert("user".into(), machine.user.clone().into());

    let rest_port = text(&me["api_url"]).and_then(|url| port(&url));
    let ports = import.ports(rest_port.unwrap_or(Ports::default().rest), machine);
    let restapi = section(&mut local, "restapi")?;
    take(restapi, "connect_address");
    let files = [("certfile", "cert_file"), ("keyfile", "key_file"), ("cafile", "ca_file")];
    let mut rest: Table = files
        .iter()
        .filter_map(|(old, new)| Some(((*new).into(), take(restapi, old)?.into())))
        .collect();
    if let Some(both) = rest.get("cert_file").cloned() {
        rest.entry("key_file").or_insert(both);
    }
    let mut tags = tags(section(&mut local, "tags")?)?;
    import.cluster_policy(&mut dynamic)?;
    let (own, shared) = (section(&mut local, "postgresql")?, section(&mut dynamic, "postgresql")?);
    // A local key replaces the dynamic one. Only parameters are merged.
    for key in keys(shared).into_iter().filter(|key| key != "parameters") {
        let value = shared[&key].take();
        if own[&key].is_null() {
            own[&key] = value;
        }
    }
    let postgres = import.files(own, machine);
    let hooks = import.hooks(section(own, "callbacks")?, machine);
    let mut parameters =
        import.parameters(section(own, "parameters")?, section(shared, "parameters")?)?;
    let recovery = section(own, "recovery_conf")?;
    let delay = "recovery_min_apply_delay";
    let delay = take(recovery, delay)
        .or(parameters.remove(delay).and_then(|v| v.as_str().map(str::to_owned)));
    if let Some(delay) = delay {
        let ms = units::parse_ms(&delay).and_then(|ms| i64::try_from(ms).ok());
        let ms = ms.ok_or(format!("`{delay}` is not valid for `recovery_min_apply_delay`"))?;
        tags.extend((ms > 0).then(|| ("replay_delay_ms".into(), ms.into())));
    }
    for key in ["restore_command", "archive_cleanup_command", "recovery_end_command"] {
        parameters.extend(take(recovery, key).map(|command| (key.into(), command.into())));
    }
    import.is_private = !hooks.is_empty() || !parameters.is_empty();
    let tables = [
        ("ports", ports),
        ("postgres", postgres),
        ("rest", rest),
        ("tags", tags),
        ("hooks", hooks),
        ("parameters", parameters),
    ];
    config.extend(
        tables.into_iter().filter(|(_, t)| !t.is_empty()).map(|(n, t)| (n.into(), t.into())),
    );
    import.config = config.to_string();
    import.report_rest("", &local);
    import.report_rest("", &dynamic);
    Ok(import)
}

fn tags(old: &mut Value) -> Result<Table, String> {
    let mut tags = Table::new();
    let integer = |text: &str| text.parse::<i32>().ok();
    if let Some(priority) = take_parsed(old, "failover_priority", integer)? {
        // Patroni's default is 1, and sempre's is 0.
        tags.insert("never_primary".into(), (priority <= 0).into());
        tags.insert("priority".into(), (priority.max(1) - 1).into());
    }
    if text(&old["sync_priority"]).and_then(|text| integer(&text)).is_some_and(|p| p <= 0) {
        take(old, "sync_priority");
        tags.insert("no_sync".into(), true.into());
    }
    for (key, new) in [
        ("nofailover", "never_primary"),
        ("nosync", "no_sync"),
        ("noloadbalance", "no_route"),
        ("clonefrom", "clone_from"),
    ] {
        tags.extend(take_parsed(old, key, parse_boolean)?.map(|flag| (new.into(), flag.into())));
    }
    let upstream = take(old, "replicatefrom").filter(|name| !name.is_empty());
    tags.extend(upstream.map(|name| ("replicate_from".into(), member_name(&name).into())));
    Ok(tags)
}

impl Import {
    fn ports(&mut self, rest: u16, machine: &Machine) -> Table {
        let mut ports = vec![("database", self.port), ("rest", rest)];
        let Ports { read_write, read_only, peer, .. } = Ports::default();
        for (key, usual) in [("read_write", read_write), ("read_only", read_only), ("peer", peer)] {
            let is_free = |port: &u16| {
                ports.iter().all(|(_, used)| used != port)
                    && !(machine.is_taken)(&self.address, *port)
            };
            let port = (usual..u16::MAX).step_by(10).find(is_free).unwrap_or(usual);
            if port != usual {
                self.notes.push(format!("Port {usual} is in use, so `ports.{key}` is {port}."));
            }
            ports.push((key, port));
        }
        ports.into_iter().map(|(key, port)| (key.into(), i64::from(port).into())).collect()
    }

    fn files(&mut self, own: &mut Value, machine: &Machine) -> Table {
        take(own, "data_dir");
        take(own, "connect_address");
        self.bin_dir = take(own, "bin_dir").filter(|dir| !dir.is_empty()).map(PathBuf::from);
        self.config_dir = take(own, "config_dir").map_or(machine.data_dir.clone(), PathBuf::from);
        let mut files = vec![("data_dir", machine.data_dir.clone())];
        files.extend(self.bin_dir.clone().map(|dir| ("bin_dir", dir)));
        let hba = take(&mut own["parameters"], "hba_file");
        if self.config_dir != machine.data_dir || hba.is_some() {
            files.push(("config_file", self.config_dir.join("postgresql.conf")));
            files.push(("hba_file", self.config_dir.join(hba.as_deref().unwrap_or("pg_hba.conf"))));
        }
        // Patroni has written these into the files that `sempre init` reads.
        for key in ["pg_hba", "pg_ident", "custom_conf"] {
            own[key].take();
        }
        files
            .into_iter()
            .map(|(key, path)| (key.into(), path.display().to_string().into()))
            .collect()
    }

    fn hooks(&mut self, callbacks: &mut Value, machine: &Machine) -> Table {
        let mut hooks = Table::new();
        for key in ["on_start", "on_stop", "on_role_change"] {
            let Some(command) = take(callbacks, key) else { continue };
            let mut words = shlex::split(&command).unwrap_or_default();
            if let Some(program) = words.first().and_then(|name| (machine.find_program)(name)) {
                words[0] = program.display().to_string();
                hooks.insert(key.into(), words.into());
            } else {
                let reason = "its program was not found; add it to `[hooks]` with an absolute path";
                self.dropped.insert(format!("postgresql.callbacks.{key}"), reason.into());
            }
        }
        if !hooks.is_empty() {
            self.notes.push("If a callback moves an IP address, use `virtual_ips` instead.".into());
        }
        hooks
    }

    fn cluster_policy(&mut self, dynamic: &mut Value) -> Result<(), String> {
        // Without `synchronous_mode`, the parameter can still make replication synchronous.
        let names = text(&dynamic["postgresql"]["parameters"]["synchronous_standby_names"]);
        let by_hand = names.is_some_and(|names| !names.is_empty());
        if text(&dynamic["synchronous_mode"]).is_none_or(|mode| parse_boolean(&mode) == Some(false))
        {
            dynamic["synchronous_mode"] = if by_hand { "quorum" } else { "off" }.into();
        }
        for (key, _) in patroni::EQUIVALENTS.into_iter().filter(|(key, _)| *key != "ttl") {
            let Some(value) = take(dynamic, key) else { continue };
            let change = patroni::policy_change(key, Some(&value)).map_err(|e| e.to_string())?;
            self.policy.extend(change.map(|(key, value)| format!("{key}={value}")));
        }
        if self.policy.iter().any(|change| change == "durability=async") {
            // Patroni ignores its strict mode without synchronous replication.
            self.policy.retain(|change| !change.starts_with("strict="));
            self.notes.push(
                "Replication stays asynchronous, so a failover can lose commits. Set \
                 `durability=quorum` to prevent that."
                    .into(),
            );
        }
        let slots = section(dynamic, "slots")?;
        let mut physical = Vec::new();
        for name in keys(slots) {
            let slot = slots[&name].take();
            if slot["type"] == "logical" || slot["type"].is_null() && !slot["plugin"].is_null() {
                self.notes.push(format!(
                    "The logical slot `{name}` is kept, but is not created again if it is dropped."
                ));
            } else if !self.member_slots.contains(&name) {
                physical.push(name);
            }
        }
        self.later.extend(
            (!physical.is_empty()).then(|| format!("physical_slots={}", physical.join(","))),
        );
        Ok(())
    }

    /// The parameters of this member only. `sempre init` reads the others from the leader's files.
    fn parameters(&mut self, own: &mut Value, shared: &mut Value) -> Result<Table, String> {
        let driver = engines::driver(Engine::Postgresql);
        let limit = "max_slot_wal_keep_size";
        if let Some(size) = take(shared, limit) {
            let megabytes = parse_integer(&size).map(|n| n.saturating_mul(1 << 20));
            let bytes =
                if size == "-1" { Some(0) } else { megabytes.or(units::parse_bytes(&size)) };
            let bytes = bytes.ok_or(format!("`{size}` is not valid for `{limit}`"))?;
            self.policy.push(format!("slot_max_wal_bytes={bytes}"));
        }
        let mut parameters = Table::new();
        for name in keys(own) {
            let Some(value) = take(own, &name) else { continue };
            let lower = name.to_ascii_lowercase();
            let outcome = match DYNAMIC_ONLY.split(' ').any(|only| only == lower) {
                true => Err("Patroni ignores it in the local file".to_owned()),
                false => driver.patroni_parameter(&name, &value),
            };
            let key = format!("postgresql.parameters.{name}");
            match outcome {
                Err(reason) => drop(self.dropped.insert(key, reason)),
                Ok(_) if lower.starts_with("ssl") || lower == "synchronous_commit" => {
                    self.dropped.insert(key, "the leader's value applies to all members".into());
                }
                Ok(value) => {
                    // The adoption makes the leader's own value that of the cluster.
                    let common = text(&shared[&name]).unwrap_or_default();
                    if common != value {
                        self.later.push(format!("postgresql.{lower}={common}"));
                    }
                    parameters.insert(lower, value.into());
                }
            }
        }
        for name in keys(shared) {
            if let Some(Err(reason)) =
                take(shared, &name).map(|v| driver.patroni_parameter(&name, &v))
            {
                self.dropped.insert(format!("postgresql.parameters.{name}"), reason);
            }
        }
        Ok(parameters)
    }

    /// Reports every key at or below `path` that no translation has removed.
    fn report_rest(&mut self, path: &str, value: &Value) {
        if value.is_null() || value.as_object().is_some_and(|map| map.values().all(Value::is_null))
        {
            return;
        }
        let known = REASONS.iter().find(|(keys, _)| keys.split(' ').any(|key| key == path));
        match (known.map(|(_, reason)| *reason).or(patroni::ignored_reason(path)), value) {
            (None, Value::Object(map)) => {
                for (key, value) in map {
                    self.report_rest(format!("{path}.{key}").trim_start_matches('.'), value);
                }
            }
            (reason, _) => {
                self.dropped
                    .insert(path.into(), reason.unwrap_or("sempre has no equivalent").into());
            }
        }
    }
}
