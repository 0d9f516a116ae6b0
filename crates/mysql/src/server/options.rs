//! Reads the options of an adopted server, and selects those that can become cluster parameters.

use crate::{Error, Flavour, Instance, Result, check_parameter, server::parameters::is_filter};
use std::{collections::BTreeMap, path::Path, process::Stdio};

/// Options for local paths and start-up, which do not apply to the whole cluster. `skip_networking`
/// is read as `networking`.
const OF_ONE_SERVER: [&str; 17] = [
    "basedir",
    "chroot",
    "console",
    "daemonize",
    "defaults_extra_file",
    "defaults_file",
    "defaults_group_suffix",
    "grant_tables",
    "init_file",
    "log_basename",
    "log_error",
    "networking",
    "no_defaults",
    "plugin_dir",
    "tc_heuristic_recover",
    "upgrade",
    "user",
];
/// Options that can place data outside the data directory. A clone has all data inside it.
const DATA_PATHS: [&str; 4] = [
    "aria_log_dir_path",
    "innodb_data_home_dir",
    "innodb_log_group_home_dir",
    "innodb_undo_directory",
];
/// The option that adds plugins. It can be repeated.
pub(crate) const PLUGINS: &str = "plugin_load_add";
/// Options that take one value each time they are given. A parameter separates the values by commas.
const LISTS: [&str; 2] = ["ignore_db_dirs", "performance_schema_instrument"];
/// Options of the form `flag=value,...` that change only the flags that they name.
const FLAG_SETS: [&str; 2] = ["optimizer_switch", "optimizer_trace"];
/// Plugins that sempre loads itself, or not at all.
const OWN_PLUGINS: [&str; 4] =
    ["semisync", "mysql_clone", "group_replication", "metadata_lock_info"];
/// Options whose name includes `skip_`. For all others, the prefix means the value 0.
const SKIPS: [&str; 2] = ["skip_name_resolve", "skip_show_database"];

/// Server options by name.
pub type Options = BTreeMap<String, String>;

impl Instance {
    /// Reads an option file and the files that it includes.
    pub async fn old_options(&self, file: &Path) -> Result<Options> {
        let program = "my_print_defaults";
        let groups: &[&str] = match self.flavour() {
            Flavour::Mariadb => {
                &["mysqld", "server", "mariadb", "mariadbd", "client-server", "galera"]
            }
            Flavour::Mysql => &["mysqld", "server"],
        };
        let (major, minor) = self.installation.release;
        let of_release = groups.iter().map(|group| format!("{group}-{major}.{minor}"));
        let output = self
            .installation
            .command(program)?
            .arg(format!("--defaults-file={}", file.display()))
            .args(groups)
            .args(of_release)
            .stdin(Stdio::null())
            .output()
            .await
            .map_err(Error::io("run", program))?;
        if !output.status.success() {
            let why = String::from_utf8_lossy(&output.stderr).trim().to_owned();
            return Err(Error::Program { program, why });
        }
        Ok(parse(&String::from_utf8_lossy(&output.stdout)))
    }
}

pub(crate) fn parse(lines: &str) -> Options {
    let mut options = Options::new();
    for (name, value) in lines.lines().filter_map(option) {
        if name != PLUGINS && name != "plugin_load" {
            add(&mut options, name, value);
            continue;
        }
        let all = options.entry(PLUGINS.into()).or_default();
        let is_own = |plugin: &&str| OWN_PLUGINS.iter().any(|own| plugin.contains(own));
        for plugin in value.split(';').filter(|p| !p.is_empty() && !is_own(p)) {
            *all = if all.is_empty() { plugin.into() } else { format!("{all};{plugin}") };
        }
    }
    options.retain(|name, value| name != PLUGINS || !value.is_empty());
    options
}

/// Adds a later option. Most options replace their earlier value, but the server combines some.
pub(crate) fn add(options: &mut Options, name: String, value: String) {
    let earlier = options.get(&name).map_or("", String::as_str);
    // An empty value clears a list, and `default` resets all flags.
    let value = if earlier.is_empty() || value.is_empty() {
        value
    } else if name == PLUGINS {
        format!("{earlier};{value}")
    } else if LISTS.contains(&name.as_str()) {
        format!("{earlier},{value}")
    } else if FLAG_SETS.contains(&name.as_str()) && !has_flag(&value, "default") {
        // The server rejects a value that names a flag twice.
        let mut flags: Vec<&str> = earlier.split(',').collect();
        flags.retain(|flag| !flag.is_empty() && !has_flag(&value, flag));
        flags.push(&value);
        flags.join(",")
    } else {
        value
    };
    options.insert(name, value);
}

/// Whether `flags` names the same flag as `flag`, with any value.
fn has_flag(flags: &str, flag: &str) -> bool {
    let name = |text: &str| text.split('=').next().unwrap_or(text).trim().to_ascii_lowercase();
    flags.split(',').any(|it| name(it) == name(flag))
}

/// The lines of an option file that set a parameter. With `loose_`, an option that the server does
/// not know does not prevent its start.
pub fn option_lines(name: &str, value: &str) -> String {
    let line = |value: &str| format!("loose_{name} = \"{value}\"\n");
    let value = value.replace('\\', "\\\\").replace('"', "\\\"");
    if LISTS.contains(&name) { value.split(',').map(line).collect() } else { line(&value) }
}

/// Converts `--name=value` to a cluster parameter.
fn option(line: &str) -> Option<(String, String)> {
    let line = line.strip_prefix("--")?;
    let (name, value) = match line.split_once('=') {
        Some((name, value)) => (name, Some(value)),
        None => (line, None),
    };
    let name = name.replace('-', "_");
    let name = name.strip_prefix("loose_").unwrap_or(&name);
    Some(match (value, name.strip_prefix("skip_")) {
        (Some(value), _) => (name.to_owned(), value.to_owned()),
        (None, Some(rest)) if !SKIPS.contains(&name) => (rest.to_owned(), "0".into()),
        (None, _) => (name.to_owned(), "1".into()),
    })
}

/// Splits options into the cluster parameters and the names of the rest.
pub fn shared(options: &Options) -> (BTreeMap<String, String>, Vec<String>) {
    let is_shared = |name: &str, value: &str| {
        !OF_ONE_SERVER.contains(&name) && check_parameter(name, value).is_ok()
    };
    let (shared, own): (Options, Options) =
        options.clone().into_iter().partition(|(name, value)| is_shared(name, value));
    (shared, own.into_keys().collect())
}

/// The names of the options that filter replication or binary logging.
pub fn filters(options: &Options) -> Vec<&str> {
    options.keys().map(String::as_str).filter(|name| is_filter(name)).collect()
}

/// Whether an option can place data outside the data directory.
pub(crate) fn is_data_path(name: &str) -> bool {
    DATA_PATHS.contains(&name)
}

/// The options that put a part of the data outside `data_dir`.
pub fn outside<'a>(options: &'a Options, data_dir: &Path) -> Vec<&'a str> {
    let is_outside = |value: &str| data_dir.join(value) != data_dir.join(".") && !value.is_empty();
    let found = options.iter().filter(|(name, value)| is_data_path(name) && is_outside(value));
    found.map(|(name, _)| name.as_str()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_become_parameters() {
        let lines = "--user=mysql\n--skip-name-resolve\n--skip-external-locking\n--innodb-file-per-table\n\
                     --log_bin=/var/log/mysql/mysql-bin.log\n--loose-sql_mode=A,B\n--server-id=7\n\
                     --binlog-ignore-db=shop\n--skip-networking\n";
        let options = parse(lines);
        let (shared, own) = shared(&options);
        let shared: Vec<_> = shared.iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(
            shared.join(" "),
            "external_locking=0 innodb_file_per_table=1 skip_name_resolve=1 sql_mode=A,B"
        );
        assert_eq!(own, ["binlog_ignore_db", "log_bin", "networking", "server_id", "user"]);
        assert_eq!(filters(&options), ["binlog_ignore_db"]);
    }

    #[test]
    fn unmanaged_plugins_are_kept() {
        let options = parse(
            "--plugin_load_add=file_key_management\n--plugin-load-add=semisync_master.so;a.so\n",
        );
        assert_eq!(options.get(PLUGINS).unwrap(), "file_key_management;a.so");
        assert_eq!(parse("--plugin-load-add=mysql_clone.so\n"), Options::new());
    }

    #[test]
    fn repeated_options_are_combined_as_the_server_does() {
        let combined = |name: &str, values: &[&str]| {
            let lines: Vec<_> = values.iter().map(|value| format!("--{name}={value}")).collect();
            parse(&lines.join("\n"))[name].clone()
        };
        assert_eq!(combined("max_connections", &["1", "2"]), "2");
        assert_eq!(combined("ignore_db_dirs", &["a", "", "b", "c"]), "b,c");
        assert_eq!(
            combined("optimizer_switch", &["a=on,b=on", "c=on", "A=off"]),
            "b=on,c=on,A=off"
        );
        assert_eq!(combined("optimizer_switch", &["a=on", "default,b=on"]), "default,b=on");
    }

    #[test]
    fn list_has_a_line_for_each_value() {
        let expected = "loose_ignore_db_dirs = \"a\"\nloose_ignore_db_dirs = \"b\"\n";
        assert_eq!(option_lines("ignore_db_dirs", "a,b"), expected);
        assert_eq!(option_lines("init_slave", "a,\"b"), "loose_init_slave = \"a,\\\"b\"\n");
    }

    #[test]
    fn options_with_external_data_are_listed() {
        let options = parse(
            "--innodb-log-group-home-dir=/ssd/redo\n--innodb-undo-directory=./\n--innodb-data-home-dir=/data\n",
        );
        assert_eq!(outside(&options, Path::new("/data")), ["innodb_log_group_home_dir"]);
    }
}
