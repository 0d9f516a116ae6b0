//! The server options that a backup records, and the saved configuration.

use crate::server::{MysqlServer, query};
use sempre_backup_jobs::{ClusterSettings, Error, Result};
use sempre_backup_log::Configuration;
use sempre_mysql::{Session, quoted};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt::Write};

/// The name of the member's option file in the saved configuration.
pub(crate) const OPTION_FILE: &str = "sempre.cnf";

/// The variables on which the format of the files or the effect of a logged statement depends. None
/// names a directory.
const VARIABLES: [&str; 22] = [
    "aria_block_size",
    "character_set_server",
    "collation_server",
    "default_storage_engine",
    "ft_max_word_len",
    "ft_min_word_len",
    "innodb_checksum_algorithm",
    "innodb_compression_algorithm",
    "innodb_compression_default",
    "innodb_data_file_path",
    "innodb_default_row_format",
    "innodb_file_per_table",
    "innodb_ft_enable_stopword",
    "innodb_ft_max_token_size",
    "innodb_ft_min_token_size",
    "innodb_page_size",
    "innodb_strict_mode",
    "innodb_undo_tablespaces",
    "lower_case_table_names",
    "ngram_token_size",
    "old_mode",
    "partial_revokes",
];
/// The prefixes of the cluster parameters that load plugins and encryption keys.
const PARAMETERS: [&str; 7] = [
    "aria_encrypt",
    "early_plugin_load",
    "file_key_management",
    "innodb_default_encryption",
    "innodb_encrypt_",
    "mysql_native_password",
    "plugin_load",
];

/// Server options by name.
pub(crate) type Options = BTreeMap<String, String>;

/// The content of [`Label::engine`](sempre_backup_log::Label).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Description {
    /// The transactions that the files have.
    pub state: String,
    /// The options with which a server must run on the files.
    pub options: Options,
}

/// Reads the options that a copy of the server needs.
pub(crate) async fn read(session: &mut Session, cluster: &ClusterSettings) -> Result<Options> {
    let names = VARIABLES.map(quoted).join(", ");
    let statement = format!("SHOW GLOBAL VARIABLES WHERE Variable_name IN ({names})");
    let pair = |mut row: Vec<Option<String>>| {
        let value = row.pop()??;
        Some((row.pop()??, value))
    };
    let mut options: Options =
        query(session, &statement).await?.rows.into_iter().filter_map(pair).collect();
    let is_needed = |name: &str| PARAMETERS.iter().any(|prefix| name.starts_with(prefix));
    options.extend(cluster.parameters.clone().into_iter().filter(|(name, _)| is_needed(name)));
    match options.get("innodb_data_file_path").filter(|files| files.contains('/')) {
        None => Ok(options),
        Some(files) => Err(Error::Refused(format!(
            "`innodb_data_file_path` is `{files}`, so a restore would write outside its target. \
             Keep the system tablespace in the data directory"
        ))),
    }
}

/// Renders a group of an option file. A server ignores an option that it does not know.
pub(crate) fn render(group: &str, options: &Options) -> String {
    let mut text = format!("[{group}]\n");
    for (name, value) in options {
        let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
        let _ = writeln!(text, "loose_{name} = \"{value}\"");
    }
    text
}

/// Reads the configuration of the local server, without the agent's password.
pub(crate) fn configuration(
    server: &MysqlServer,
    cluster: ClusterSettings,
) -> Result<Configuration> {
    let path = server.option_file();
    let text = std::fs::read_to_string(&path).map_err(Error::io("read", &path))?;
    let lines = text.split_inclusive('\n').filter(|line| !line.starts_with("wsrep_sst_auth"));
    Ok(Configuration { cluster, files: [(OPTION_FILE.to_owned(), lines.collect())].into() })
}

#[cfg(test)]
mod tests {
    #[test]
    fn description_of_each_release_keeps_every_field() {
        sempre_test_support::released::assert_state_file::<super::Description>(
            "f1aa77d5",
            "mysql-description",
        );
    }
}
