//! The report of an import: what was left out, the steps of the migration, and the way back.

use super::translate::{Import, Machine};
use std::{fmt::Write, path::Path};

/// Where a step is done, what it does, and its commands on this member.
type Step<'a> = (&'a str, &'a str, Vec<String>);

/// Quotes a word for the shell.
fn quote(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-./=,:".contains(c);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

fn path(path: &Path) -> String {
    quote(&path.display().to_string())
}

/// The report. Every member's report numbers the steps in the same way.
pub fn report(import: &Import, machine: &Machine, patroni: &Path, config: &Path) -> String {
    let mut text = String::from("Not imported:\n");
    for (key, reason) in &import.dropped {
        let _ = writeln!(text, "  {key}: {reason}");
    }
    text += "\nNotes:\n  `sempre init` imports the leader's parameters, pg_hba.conf and pg_ident.conf.\n  \
        Patroni's environment variables were not read.\n";
    for note in &import.notes {
        let _ = writeln!(text, "  {note}");
    }
    let [forward, back] = steps(import, machine, patroni, config);
    let migration = format!(
        "Migration (as root; import on every member first, and check that {} is still the leader)",
        import.leader
    );
    for (title, steps) in [(migration.as_str(), forward), ("The way back", back)] {
        let _ = writeln!(text, "\n{title}:");
        for (index, (place, what, commands)) in steps.iter().enumerate() {
            let _ = writeln!(text, "  {}. On {place}: {what}", index + 1);
            for command in commands {
                let _ = writeln!(text, "       $ {command}");
            }
        }
    }
    text
}

fn steps(
    import: &Import,
    machine: &Machine,
    patroni: &Path,
    config: &Path,
) -> [Vec<Step<'static>>; 2] {
    let sempre = |words: &str| format!("sempre --config {} {words}", path(config));
    let patronictl = |verb: &str| {
        format!("patronictl -c {} {verb} --wait {}", path(patroni), quote(&import.scope))
    };
    let service = |verb: &str, name: &str| format!("systemctl {verb} --now {name}");
    let only = |is_here: bool, commands: Vec<String>| if is_here { commands } else { Vec::new() };
    let psql = |sql: &str| {
        let (host, user) = (quote(&import.address), quote(&import.superuser));
        format!("psql -h {host} -p {} -U {user} -d postgres -c \"{sql}\"", import.port)
    };
    let drop_slots = |condition: &str| {
        psql(&format!(
            "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE {condition}"
        ))
    };
    let options: String =
        import.policy.iter().map(|set| format!(" --set {}", quote(set))).collect();
    let init = sempre(&format!("init --cluster {}{options}", quote(&import.scope)));
    let later: Vec<_> = import.later.iter().map(|change| quote(change)).collect();
    let later = only(!later.is_empty(), vec![sempre(&format!("config set {}", later.join(" ")))]);
    let slots = format!("slot_name IN ('{}')", import.member_slots.join("', '"));
    let leads = import.is_leader;
    let forward = vec![
        (
            "the leader",
            "pause Patroni, and create the cluster. The server is only checked.",
            only(leads, vec![patronictl("pause"), init]),
        ),
        (
            "every member, the leader last",
            "stop Patroni. PostgreSQL keeps running.",
            vec![service("disable", "patroni")],
        ),
        (
            "the leader",
            "start sempre, which restarts PostgreSQL. Wait until `sempre status` shows a primary.",
            only(leads, vec![service("enable", "sempre")]),
        ),
        ("the leader", "store the remaining settings, if there are any.", only(leads, later)),
        (
            "each replica",
            "join with a new TOKEN from `sempre token` on the leader. Wait until `sempre status` shows it streaming.",
            only(!leads, vec![sempre("join TOKEN"), service("enable", "sempre")]),
        ),
        (
            "every member",
            "drop the slots of Patroni's members, which would retain WAL. Any connection as a superuser will do.",
            vec![drop_slots(&slots)],
        ),
    ];
    let pg_ctl = import.bin_dir.as_ref().map_or("pg_ctl".into(), |dir| path(&dir.join("pg_ctl")));
    let log = path(&machine.data_dir.join("pg_ctl.log"));
    let start = format!(
        "runuser -u {} -- {pg_ctl} start -D {} -l {log}",
        quote(&machine.user),
        path(&import.config_dir)
    );
    let back = vec![
        (
            "the primary",
            "pause sempre. `sempre status` shows which member is the primary.",
            vec![sempre("pause")],
        ),
        (
            "every member, the primary first",
            "stop the agent, then its database and guard.",
            vec![service("disable", "sempre"), sempre("run --stop-with-input </dev/null")],
        ),
        (
            "the primary",
            "start PostgreSQL and Patroni. Wait until `patronictl list` shows it as the leader.",
            vec![start, service("enable", "patroni")],
        ),
        ("each standby", "start Patroni.", vec![service("enable", "patroni")]),
        (
            "the primary",
            "resume Patroni, which starts the standbys. Wait until they stream.",
            vec![patronictl("resume")],
        ),
        (
            "every member",
            "drop the slots of sempre.",
            vec![drop_slots("starts_with(slot_name, 'sempre_')")],
        ),
        (
            "the primary",
            "lock the roles of sempre. Repeat in Patroni what ALTER SYSTEM or sempre had set.",
            vec![psql("ALTER ROLE sempre NOLOGIN; ALTER ROLE sempre_replication NOLOGIN")],
        ),
    ];
    [forward, back]
}
