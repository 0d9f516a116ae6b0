//! The state of a session as its server reports it, and the messages that restore it.

use crate::pg::{listeners::write_statement, write};
use std::collections::BTreeSet;

/// Returns one row of kind, name and value for each part of the session's state. `$1` names custom
/// settings. The result must not depend on the session's settings, so the text has no backslash.
///
/// A row must fit into one piece of the scanner. A longer value counts as state that cannot be
/// restored.
///
/// Every table is read with a condition that an index can serve. Otherwise `enable_seqscan = off`
/// raises the plan's cost so far that the server spends a second on JIT compilation.
///
/// The advisory locks of [`crate::pg::listeners`] are not the client's.
///
/// A primary that drains its clients recognizes the query by its first 64 bytes, and waits for it.
pub const STATE_QUERY: &[u8] = b"with listed as (select name, setting, source, context from pg_catalog.pg_settings) \
    select case when long then 'x' else k end, \
        case when long then 'a value of more than 9000 bytes: ' || pg_catalog.left(n, 100) else n end, \
        case when long then '' else v end \
    from (select *, pg_catalog.octet_length(n || v) > 2000 and pg_catalog.octet_length( \
            pg_catalog.convert_to(n || v, pg_catalog.pg_client_encoding())) > 9000 as long from ( \
    select case when context = 'user' then 's' else 'u' end k, name n, setting v \
        from listed where source = 'session' \
    union all select 'd', '', pg_catalog.json_object_agg(name, pg_catalog.json_build_array(setting, \
        source in ('global', 'database', 'user', 'database user')))::pg_catalog.text \
        from listed where context = 'user' and source not in ('default', 'session', 'override', 'client') \
    union all select case when pg_catalog.current_setting(n, true) = '' then 'e' else k end, \
        n, pg_catalog.current_setting(n, true) \
        from (select 's' k, n from pg_catalog.unnest($1::pg_catalog.text[]) n \
            union all select 'e', pg_catalog.lower(pg_catalog.split_part(c, '=', 1)) \
            from pg_catalog.pg_db_role_setting, pg_catalog.unnest(setconfig) c \
            where setdatabase >= 0::pg_catalog.oid \
            and (setrole = 0 or pg_catalog.pg_get_userbyid(setrole) = session_user) \
            and pg_catalog.split_part(c, '=', 1) like '%.%') custom \
        where case when n in (select pg_catalog.lower(name) from listed) then false \
            else pg_catalog.current_setting(n, true) is not null end \
    union all select 'a', 'session_authorization', session_user::pg_catalog.text \
    union all select 'r', 'role', pg_catalog.current_setting('role') \
    union all select 'l', c, '' from pg_catalog.pg_listening_channels() c \
    union all (select case when from_sql then 'p' else 'q' end, name, case when from_sql then statement else '' end \
        from pg_catalog.pg_prepared_statements where not pg_catalog.starts_with(name, 'sempre_')) \
    union all (select 'x', 'the temporary ' || o.type || ' \"' || coalesce(o.name, o.identity) || '\"', '' \
        from pg_catalog.pg_depend, pg_catalog.pg_identify_object(classid, objid, 0) o \
        where refclassid = 2615 and refobjid = pg_catalog.pg_my_temp_schema() limit 3) \
    union all (select 'x', 'the held cursor \"' || name || '\"', '' from pg_catalog.pg_cursors \
        where is_holdable limit 3) \
    union all (select 'x', 'the temporary replication slot \"' || slot_name || '\"', '' \
        from pg_catalog.pg_get_replication_slots() where active_pid = pg_catalog.pg_backend_pid()) \
    union all (select 'x', 'an advisory lock of the session', '' from pg_catalog.pg_lock_status() \
        where locktype = 'advisory' and pid = pg_catalog.pg_backend_pid() \
        and (classid, objsubid) <> (1936026992, 2) limit 1)) every) measured";

/// Undoes what ALTER ROLE SET and ALTER DATABASE SET changed since the session's login. `$1` is the
/// row `d` of [`STATE_QUERY`]: each setting's value, and whether it came from a role or database.
const RESTORE_DEFAULTS: &[u8] = b"select pg_catalog.set_config(name, was, false) from (select name, setting, \
        coalesce($1::pg_catalog.json -> name ->> 0, boot_val) was from pg_catalog.pg_settings \
        where (exists (select from pg_catalog.pg_db_role_setting) or $1::pg_catalog.json::pg_catalog.text like '%true]%') \
        and context = 'user' and (source in ('global', 'database', 'user', 'database user') \
            or $1::pg_catalog.json -> name ->> 1 = 'true') offset 0) defaults where was <> setting";
const SET: &[u8] = b"select pg_catalog.set_config($1, $2, false)";

/// The modes of a transaction. After SET TRANSACTION, the server lists them as settings of the
/// session.
const TRANSACTION_MODES: [&[u8]; 3] =
    [b"transaction_isolation", b"transaction_read_only", b"transaction_deferrable"];

/// Whether a setting keeps its session from sharing connections.
fn pins(name: &[u8], value: &[u8]) -> bool {
    match name {
        // It would end the idle connection instead of the session.
        b"idle_session_timeout" => value != b"0",
        // The reset for the next client would wait for other transactions.
        b"default_transaction_deferrable" => value == b"on",
        // It cannot be set on a connection that has used a temporary table.
        b"temp_buffers" => true,
        _ => false,
    }
}

/// In the client's encoding.
type Text = Vec<u8>;

/// The rows of [`STATE_QUERY`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// See [`RESTORE_DEFAULTS`].
    defaults: Text,
    settings: Vec<(Text, Text)>,
    /// One of `settings` needs a privilege, which the login role may lack.
    privileged: bool,
    /// Custom settings that are empty or may be defaults of the role. PostgreSQL leaves an empty one
    /// after RESET and SET LOCAL, and no command removes it.
    inherited: Vec<(Text, Text)>,
    session_authorization: Option<Text>,
    role: Option<Text>,
    channels: Vec<Text>,
    /// The statements prepared by SQL, with their texts.
    prepared: Vec<(Text, Text)>,
    /// The names of the statements prepared by the protocol.
    pub protocol: Vec<Text>,
    /// Descriptions of the state that cannot be restored.
    pub unrestorable: Vec<String>,
}

impl Snapshot {
    /// Takes a row.
    pub fn take(&mut self, [kind, name, value]: [&[u8]; 3]) {
        let (name, value) = (name.to_vec(), value.to_vec());
        match kind {
            // All other values are in this encoding.
            b"s" if name == b"client_encoding" => self.settings.insert(0, (name, value)),
            b"s" => self.settings.push((name, value)),
            b"u" => {
                self.privileged = true;
                self.settings.push((name, value));
            }
            b"d" => self.defaults = value,
            b"e" => self.inherited.push((name, value)),
            b"a" => self.session_authorization = Some(value),
            b"r" => self.role = Some(value),
            b"l" => self.channels.push(name),
            b"p" if is_one_statement(&value) => self.prepared.push((name, value)),
            b"p" => self.unrestorable.push(format!(
                "the prepared statement \"{}\" (it was prepared together with other statements)",
                String::from_utf8_lossy(&name)
            )),
            b"q" => self.protocol.push(name),
            b"x" => self.unrestorable.push(String::from_utf8_lossy(&name).into_owned()),
            _ => {}
        }
    }

    /// Whether the session waits for notifications.
    pub fn listens(&self) -> bool {
        !self.channels.is_empty()
    }

    /// The `PREPARE` statements of the session.
    pub fn prepared_texts(&self) -> impl Iterator<Item = &[u8]> {
        self.prepared.iter().map(|(_, text)| text.as_slice())
    }

    /// A setting that the session has made.
    pub fn setting(&self, name: &[u8]) -> Option<&[u8]> {
        self.settings.iter().find(|(known, _)| known == name).map(|(_, value)| &value[..])
    }

    /// Whether the session has state that [`Self::write_settings`] does not reproduce.
    pub fn is_private(&self) -> bool {
        self.privileged
            || self.settings.iter().any(|(name, value)| pins(name, value))
            || self.listens()
            || !self.prepared.is_empty()
            || !self.unrestorable.is_empty()
    }

    /// Writes one request that applies the settings and roles, except `application_name`, to a reset
    /// connection of `user`. It writes nothing if there are none. An empty custom setting counts only
    /// if it is one of `own`, because SET LOCAL and other clients leave such settings too.
    pub fn write_settings(&self, out: &mut Vec<u8>, user: &[u8], own: &BTreeSet<String>) {
        let is_own = |name: &[u8]| own.contains(&*String::from_utf8_lossy(name));
        let emptied =
            self.inherited.iter().filter(|(name, value)| value.is_empty() && is_own(name));
        let mut all: Vec<(&[u8], &[u8])> = Vec::new();
        for (name, value) in self.settings.iter().chain(emptied) {
            if name != b"application_name" && !TRANSACTION_MODES.contains(&name.as_slice()) {
                all.push((name.as_slice(), value.as_slice()));
            }
        }
        if let Some(other) = self.session_authorization.as_deref().filter(|known| *known != user) {
            all.push((b"session_authorization".as_slice(), other));
        }
        if let Some(role) = self.role.as_deref().filter(|role| *role != b"none") {
            all.push((b"role".as_slice(), role));
        }
        if all.is_empty() {
            return;
        }
        // The timeout comes last, because it would limit the statements that follow it.
        all.sort_by_key(|(name, _)| *name == b"statement_timeout");
        write::parse(out, b"", SET, &[]);
        for (name, value) in all {
            write::bind(out, b"", b"", &[Some(name), Some(value)]);
            write::execute(out, b"", 0);
        }
        write::sync(out);
    }

    /// Writes the exchanges that restore the state, and returns a description of each.
    pub fn write(&self, out: &mut Vec<u8>) -> Vec<String> {
        let mut what = Vec::new();
        let lossy = String::from_utf8_lossy;
        let mut run = |out: &mut Vec<u8>, text, values: &[Option<&[u8]>], description| {
            write::parse(out, b"", text, &[]);
            write::bind(out, b"", b"", values);
            write::execute(out, b"", 0);
            write::sync(out);
            what.push(description);
        };
        let encoding = self.settings.iter().take_while(|(name, _)| name == b"client_encoding");
        let (encoding, settings) = self.settings.split_at(encoding.count());
        let set = |name| format!("the setting {}", lossy(name));
        for (name, value) in encoding {
            run(out, SET, &[Some(name), Some(value)], set(name));
        }
        if !self.defaults.is_empty() {
            let description = "the default settings of its role".to_owned();
            run(out, RESTORE_DEFAULTS, &[Some(&self.defaults)], description);
        }
        for (name, value) in settings.iter().chain(&self.inherited) {
            run(out, SET, &[Some(name), Some(value)], set(name));
        }
        // The roles come after the settings, which they may not be allowed to change.
        let roles = [("session_authorization", &self.session_authorization), ("role", &self.role)];
        for (name, value) in roles.into_iter().filter(|(_, value)| value.is_some()) {
            run(out, SET, &[Some(name.as_bytes()), value.as_deref()], set(name.as_bytes()));
        }
        for channel in &self.channels {
            write::query(out, &listen(channel));
            what.push(format!("the channel {}", lossy(channel)));
        }
        for (name, text) in &self.prepared {
            write::query(out, text);
            what.push(format!("the prepared statement {}", lossy(name)));
        }
        what
    }

    /// Writes the statements that restore only the channels, without Sync.
    pub fn write_channels(&self, out: &mut Vec<u8>) {
        let name: &[u8] = b"client_encoding";
        if let Some(encoding) = self.setting(name) {
            write_statement(out, SET, &[Some(name), Some(encoding)]);
        }
        for channel in &self.channels {
            write_statement(out, &listen(channel), &[]);
        }
    }
}

fn listen(channel: &[u8]) -> Text {
    let quoted = channel.split(|byte| *byte == b'"').collect::<Vec<_>>().join(&b"\"\""[..]);
    [b"listen \"", &quoted[..], b"\""].concat()
}

/// `pg_prepared_statements` shows the whole text that the client sent. It may be run again only if
/// it is certainly one statement.
fn is_one_statement(text: &[u8]) -> bool {
    let text = text.trim_ascii();
    let text = text.strip_suffix(b";").unwrap_or(text);
    !text.contains(&b';') && text.get(..7).is_some_and(|word| word.eq_ignore_ascii_case(b"prepare"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot(rows: &[[&str; 3]]) -> Snapshot {
        let mut snapshot = Snapshot::default();
        rows.iter().for_each(|row| snapshot.take(row.map(str::as_bytes)));
        snapshot
    }

    #[test]
    fn only_settings_that_cannot_be_shared_are_private() {
        for (row, private) in [
            (["s", "work_mem", "7168"], false),
            (["r", "role", "other"], false),
            (["s", "idle_session_timeout", "0"], false),
            (["s", "idle_session_timeout", "5000"], true),
            (["s", "default_transaction_deferrable", "on"], true),
            (["s", "temp_buffers", "2048"], true),
            (["u", "session_replication_role", "replica"], true),
        ] {
            assert_eq!(snapshot(&[row]).is_private(), private, "{row:?}");
        }
    }

    #[test]
    fn session_without_settings_of_its_own_needs_no_request() {
        let rows = [
            ["s", "application_name", "shop"],
            ["s", "transaction_isolation", "serializable"],
            ["e", "app.local", ""],
            ["a", "session_authorization", "ann"],
            ["r", "role", "none"],
        ];
        let mut out = Vec::new();
        snapshot(&rows).write_settings(&mut out, b"ann", &BTreeSet::new());
        assert!(out.is_empty());
    }

    #[test]
    fn only_a_single_statement_is_run_again() {
        assert!(is_one_statement(b" PREPARE a AS SELECT 1 ; "));
        assert!(!is_one_statement(b"prepare a as select 1; delete from t"));
        assert!(!is_one_statement(b"delete from t; prepare a as select 1"));
        assert!(!is_one_statement(b"/* ; */ prepare a as select 1"));
        assert!(!is_one_statement("d\u{e9}lete".as_bytes()));
    }
}
