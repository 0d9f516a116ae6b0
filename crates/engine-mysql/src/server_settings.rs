//! The settings of a new MariaDB or MySQL cluster, and the advice on those of an existing one.

use crate::server::describe;
use anyhow::{Context, Result};
use sempre_engine::server_settings::{Advice, NewCluster, SettingsPlan, VARIES, changes};
use sempre_member::MemberDir;
use sempre_model::Topology;
use sempre_mysql::{Flavour, Installation, MYSQL_OWN_DEFAULTS, is_same};
use std::io::ErrorKind;

pub const MYSQL_ADVICE: [Advice; 4] = [
    Advice {
        set: &[("binlog_transaction_compression", "OFF")],
        when: None,
        what: "sempre compresses the transactions in the binary log; a reader that does not support \
             this, such as a change data capture tool, skips their rows without an error",
    },
    Advice {
        set: &[("performance_schema", "ON")],
        when: None,
        what: "sempre turns the performance schema off; online schema changes and monitoring tools may need it",
    },
    Advice {
        set: &[("binlog_expire_logs_seconds", "2592000")],
        when: None,
        what: "sempre keeps the binary logs for 3 days instead of 30; a reader that is away for longer loses its position",
    },
    Advice {
        set: &[("binlog_transaction_compression", "ON")],
        when: Some("OFF"),
        what: "standbys acknowledge large transactions sooner if the binary log is compressed; turn \
             that on only if every reader of the log supports it, because others skip rows without \
             an error",
    },
];

pub const MARIADB_ADVICE: [Advice; 4] = [
    Advice {
        set: &[("binlog_expire_logs_seconds", "259200")],
        when: Some("0"),
        what: "the binary logs never expire, and so fill the disk of each member",
    },
    Advice {
        set: &[("max_binlog_size", "64M")],
        when: Some("1073741824"),
        what: "the primary searches a binary log of up to 1 GB for each standby that connects, and commits can wait for that",
    },
    Advice {
        set: &[("binlog_row_event_max_size", "256K")],
        when: Some("8192"),
        what: "a standby syncs its relay log after each event, so larger events speed up large statements",
    },
    Advice {
        set: &[
            ("tcp_keepalive_time", "10"),
            ("tcp_keepalive_interval", "1"),
            ("tcp_keepalive_probes", "10"),
        ],
        when: Some("0"),
        what: "the sessions of an unreachable client or router keep their locks until the system's \
             keepalives end them, usually after two hours",
    },
];

/// See [`sempre_engine::Driver::plan_settings`].
pub async fn plan(flavour: Flavour, cluster: &NewCluster<'_>) -> Result<SettingsPlan> {
    let mut plan = plan_for_server(flavour, cluster).await?;
    // The server would not start with the default collation and the member's own character set.
    let is_character_set =
        |name: &String| name.replace('-', "_").eq_ignore_ascii_case("character_set_server");
    if cluster.config.parameters.keys().any(is_character_set) {
        plan.kept.remove("collation_server");
    }
    Ok(plan)
}

async fn plan_for_server(flavour: Flavour, cluster: &NewCluster<'_>) -> Result<SettingsPlan> {
    let (config, chosen) = (cluster.config, cluster.chosen);
    let installation = Installation::find(flavour, config.mariadb.bin_dir.as_deref());
    let data_file = MemberDir::new(config).data().join("ibdata1");
    // A directory that cannot be read may have a server, whose settings must not be guessed.
    if !data_file.try_exists().unwrap_or_else(|error| error.kind() == ErrorKind::PermissionDenied) {
        let kept = match (installation, flavour) {
            (Ok(found), _) => describe(config, found).new_server_parameters(chosen).await?,
            // The daemon reports a missing installation.
            (Err(_), Flavour::Mariadb) => Default::default(),
            (Err(_), Flavour::Mysql) => {
                MYSQL_OWN_DEFAULTS.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
            }
        };
        return Ok(SettingsPlan { kept, ..SettingsPlan::default() });
    }
    let mut instance = describe(config, installation?);
    let options = instance.effective_options(config.mariadb.config_file.clone()).await;
    let options = options.context("the settings of the existing server cannot be read")?;
    let inherited = crate::inherited::of_server(flavour, &options, &instance.layout.data_dir);
    instance.listen_addresses = inherited.with_addresses(config.local_addresses().to_vec());
    let is_group = cluster.topology == Topology::Group;
    let mut settings = instance.plan_adoption(&options, chosen, is_group).await?;
    for name in settings.varying {
        settings.new.insert(name.into(), VARIES.into());
    }
    let mut warnings = Vec::new();
    if options.is_empty() {
        let text = "no option of the server is known; if it has an option file, name it with `config_file`";
        warnings.push(text.to_owned());
    }
    if settings.leaves_log {
        warnings.push(new_log_warning(&settings.readers));
    }
    Ok(SettingsPlan {
        changes: changes((&settings.old, &settings.new), chosen, is_same),
        kept: settings.kept,
        warnings,
    })
}

fn new_log_warning(readers: &[String]) -> String {
    let text = "a new binary log begins at the same GTID; a reader that is behind, or that resumes by \
         file name, gets error 1236, so let all readers catch up first";
    match readers.is_empty() {
        true => text.to_owned(),
        false => format!("{text}; connected now: {}", readers.join(", ")),
    }
}
