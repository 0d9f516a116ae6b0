//! Checks parameters with the server program, and with the running server if there is one.

use crate::{
    Error, Flavour, Instance, Result, Session,
    server::{disk::release_of_data, instance::error_lines, options::PLUGINS, parameters::literal},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    process::Stdio,
};

/// Messages of the server program about a value that it rejects or ignores.
const REJECTED: [&str; 4] = [
    "Error while setting value",
    "wasn't recognized",
    "was not recognized",
    "Can't open shared library",
];
/// Errors of `SET`: wrong value, unknown storage engine, unknown time zone.
const WRONG_VALUE: [u16; 3] = [1231, 1286, 1298];
const CHARACTER_SET: &str = "character_set_server";

/// The result of running the server program with options.
pub(crate) struct Verdict {
    /// Why the server would not start with them.
    pub error: Option<String>,
    /// The names of all options that the program has.
    pub known: BTreeSet<String>,
}

impl Instance {
    /// Why the server would reject or ignore one of these parameters. Whether the values fit the
    /// data and the machine shows only when the server starts.
    pub async fn unreadable(&self, all: &BTreeMap<String, String>) -> Result<Option<String>> {
        let Verdict { error, known } = self.read_options(all).await?;
        if error.is_some() {
            return Ok(error);
        }
        for (name, value) in all {
            let mut session = self.session_again().await;
            let mut is_known = is_option(&known, name);
            if let Some(session) = &mut session {
                // A plugin that was installed with a statement is known only to the server.
                is_known |= session.query(&format!("SELECT @@global.{name}")).await.is_ok();
                if let Some(why) = session.rejects(name, value).await {
                    return Ok(Some(why));
                }
            }
            if !is_known {
                return Ok(Some(format!("{} has no parameter `{name}`", self.flavour().name())));
            }
        }
        Ok(None)
    }

    /// Why the server would not start with these options. Unknown names are no error.
    pub async fn rejected_options(&self, all: &BTreeMap<String, String>) -> Result<Option<String>> {
        Ok(self.read_options(all).await?.error)
    }

    /// Fails if the installed server program cannot run, cannot read the member's files, is too old
    /// for the data, or rejects each of these sets of options.
    pub async fn check_restart(&self, candidates: &[BTreeMap<String, String>]) -> Result<()> {
        let program = self.flavour().server();
        // AppArmor can forbid the directory. The real option file is written again at each start.
        let file = self.layout.config_dir.join("check.cnf");
        let defaults = match file.exists() || fs::write(&file, "").is_ok() {
            true => format!("--defaults-file={}", file.display()),
            // The disk may be full.
            false => "--no-defaults".to_owned(),
        };
        let mut read = self.installation.command(program)?;
        read.arg(defaults).arg("--version").stdin(Stdio::null());
        crate::server::instance::finish(program, read).await?;

        let installed = sempre_fs_util::run_blocking(|| self.installation.release_now())?;
        let needed = match self.flavour() {
            Flavour::Mariadb => release_of_data(&self.layout.data_dir).unwrap_or_default(),
            // MySQL upgrades its data at each start, and has no file that names their release.
            Flavour::Mysql => self.installation.release,
        };
        if installed < needed {
            return Err(Error::NotInstalled(format!(
                "`{program}` is now of release {}.{}, but the data need {}.{} or later",
                installed.0, installed.1, needed.0, needed.1
            )));
        }
        let mut rejection = None;
        for options in candidates {
            rejection = self.rejected_options(options).await?;
            if rejection.is_none() {
                break;
            }
        }
        rejection.map_or(Ok(()), |why| Err(Error::Program { program, why }))
    }

    /// Has the server program read the options and print its help. It opens no data.
    pub(crate) async fn read_options(&self, all: &BTreeMap<String, String>) -> Result<Verdict> {
        let program = self.flavour().server();
        let mut options = BTreeMap::from([(CHARACTER_SET.to_owned(), "utf8mb4".to_owned())]);
        options.extend(self.configured([CHARACTER_SET, PLUGINS]));
        options.extend(all.clone());
        let nowhere = self.layout.config_dir.display();
        let mut read = self.installation.command(program)?;
        read.arg("--no-defaults")
            .arg(format!("--datadir={nowhere}"))
            .arg(format!("--tmpdir={nowhere}"))
            .args((self.flavour() == Flavour::Mysql).then_some("--secure-file-priv=NULL"))
            .args(options.iter().map(|(name, value)| format!("--loose-{name}={value}")))
            .args(["--verbose", "--help"])
            .stdin(Stdio::null())
            .kill_on_drop(true);
        let output = read.output().await.map_err(Error::io("run", program))?;
        let output_text = String::from_utf8_lossy(&output.stderr);
        let rejected =
            output_text.lines().find(|line| REJECTED.iter().any(|text| line.contains(text)));
        let failed = || (!output.status.success()).then(|| error_lines(&output_text, 1).concat());
        let error = rejected.map(str::to_owned).or_else(failed);
        Ok(Verdict {
            error: error.map(|line| without_prefix(&line).to_owned()),
            known: option_names(&String::from_utf8_lossy(&output.stdout)),
        })
    }

    /// The values that the option file has for these cluster parameters.
    fn configured(&self, names: [&str; 2]) -> Vec<(String, String)> {
        let text = fs::read_to_string(self.config_file()).unwrap_or_default();
        let parameter = |line: &str| {
            let (name, value) = line.strip_prefix("loose_")?.split_once(" = ")?;
            names.contains(&name).then(|| (name.to_owned(), value.trim_matches('"').to_owned()))
        };
        text.lines().filter_map(parameter).collect()
    }
}

impl Session {
    /// Tries the value in this session. The server program does not check storage engines and
    /// time zones before a real start.
    async fn rejects(&mut self, name: &str, value: &str) -> Option<String> {
        let name = if name == "default_time_zone" { "time_zone" } else { name };
        match self.query(&format!("SET SESSION {name} = {}", literal(value))).await {
            Err(Error::Server { code, message }) if WRONG_VALUE.contains(&code) => Some(message),
            _ => None,
        }
    }
}

fn is_option(known: &BTreeSet<String>, name: &str) -> bool {
    known.contains(name) || name.strip_prefix("skip_").is_some_and(|rest| known.contains(rest))
}

/// A log line without its time, thread and severity.
fn without_prefix(line: &str) -> &str {
    let from = line.find(REJECTED[0]).or_else(|| line.rfind("] ").map(|at| at + 2));
    &line[from.unwrap_or(0)..]
}

/// The names in the output of `--verbose --help`: in the list of options and in the table of values.
fn option_names(help: &str) -> BTreeSet<String> {
    let (options, values) = help.split_once("\n-----").unwrap_or((help, ""));
    let options = options.lines().filter(|line| line.starts_with("  -"));
    let options = options.filter_map(|line| line.split_once("--")?.1.split(['=', '[', ' ']).next());
    let values = values.lines().filter_map(|line| line.split(' ').next());
    options.chain(values).map(|name| name.replace('-', "_")).collect()
}
