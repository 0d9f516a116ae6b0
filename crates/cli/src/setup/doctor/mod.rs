//! `sempre doctor`: checks a member and its machine, before and after it joins. It changes nothing.

mod cluster;
mod host;
mod package;
mod settings;

use crate::{
    connect::{self, GlobalOptions},
    member, privileges,
    terminal::{self, fail::Fail, output},
};
use console::Style;
use nix::unistd::{Uid, User};
use sempre_member::MemberDir;
use sempre_model::{Engine, Warning, condition::ConditionRef};
use serde::Serialize;
use serde_json::json;

/// The result of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Level {
    Ok,
    /// The check could not be made.
    Skipped,
    /// The member works, and could work better.
    Advice,
    /// The member works, but the condition deserves a look.
    Warning,
    /// The exit code is 1.
    Problem,
}

/// One line of the report.
#[derive(Debug, Serialize)]
struct Finding {
    check: &'static str,
    level: Level,
    what: String,
    fix: Option<String>,
    /// The key of the port, or the name of the service.
    #[serde(skip_serializing_if = "Option::is_none")]
    object: Option<String>,
    /// The ID, the subject and the severity, for a warning of the status.
    #[serde(flatten)]
    condition: Option<ConditionRef>,
    #[serde(skip_serializing_if = "Option::is_none")]
    caused_by: Option<ConditionRef>,
}

impl Finding {
    fn new(level: Level, check: &'static str, what: String, fix: Option<&str>) -> Self {
        Self {
            check,
            level,
            what,
            fix: fix.map(Into::into),
            object: None,
            condition: None,
            caused_by: None,
        }
    }
}

/// The findings so far.
#[derive(Debug, Default)]
struct Report(Vec<Finding>);

impl Report {
    fn ok(&mut self, check: &'static str, what: impl Into<String>) {
        self.0.push(Finding::new(Level::Ok, check, what.into(), None));
    }

    fn add(&mut self, level: Level, check: &'static str, what: impl Into<String>, fix: &str) {
        self.0.push(Finding::new(level, check, what.into(), Some(fix)));
    }

    fn add_about(
        &mut self,
        object: &str,
        level: Level,
        check: &'static str,
        what: String,
        fix: &str,
    ) {
        let object = Some(object.to_owned());
        self.0.push(Finding { object, ..Finding::new(level, check, what, Some(fix)) });
    }

    fn problem(&mut self, check: &'static str, what: impl Into<String>, fix: &str) {
        self.add(Level::Problem, check, what, fix);
    }

    /// Reports a warning of the status as a problem.
    fn warning(&mut self, check: &'static str, warning: &Warning) {
        let what = format!("{}; {}", warning.what, warning.why);
        self.0.push(Finding {
            condition: Some(warning.reference()),
            caused_by: warning.caused_by.clone(),
            ..Finding::new(Level::Problem, check, what, Some(&warning.what_to_do))
        });
    }

    /// Reports success unless the check has a finding already.
    fn otherwise_ok(&mut self, check: &'static str, what: impl Into<String>) {
        if self.0.iter().all(|finding| finding.check != check) {
            self.ok(check, what);
        }
    }

    fn text(&self, colours: bool) -> String {
        let line = |Finding { check, level, what, fix, condition, caused_by, .. }: &Finding| {
            let (label, style) = match level {
                Level::Ok => ("ok", Style::new().green()),
                Level::Skipped => ("skipped", Style::new().dim()),
                Level::Advice => ("advice", Style::new().cyan()),
                Level::Warning => ("warning", Style::new().yellow()),
                Level::Problem => ("problem", Style::new().red().bold()),
            };
            let label = style.force_styling(colours).apply_to(format!("{label:<8}"));
            let fix = fix.as_ref().map(|fix| format!("{:19}do: {fix}\n", ""));
            let id = condition.as_ref().map(|it| format!("{:19}id: {it}\n", ""));
            let (fix, id) = (fix.unwrap_or_default(), id.unwrap_or_default());
            let mark = if caused_by.is_some() { "↳ " } else { "" };
            format!("{label} {check:<9} {mark}{what}\n{fix}{id}")
        };
        self.0.iter().map(line).collect()
    }
}

/// `sempre doctor`.
pub fn run(
    global: &GlobalOptions,
    engine: Option<Engine>,
    token: Option<&str>,
) -> Result<(), Fail> {
    let config = global.read_config_for(engine)?;
    let token = token.map(member::join_token).transpose()?;
    let identity = MemberDir::new(&config).identity();
    let identity = identity.map_err(|error| Fail::agent("nothing was checked", &error.into()))?;
    if let Some(identity) = &identity
        && (token.is_some() || engine.is_some_and(|engine| engine != identity.engine))
    {
        let why = format!("{} is a member of a {} cluster", identity.name, identity.engine.name());
        return Err(Fail::usage("nothing was checked", why, "Remove --engine and --token."));
    }
    let mut report = Report::default();
    let is_root = Uid::effective().is_root();
    let user = match is_root {
        true => privileges::find(&config.user).ok(),
        false => User::from_uid(Uid::effective()).ok().flatten(),
    };
    match &user {
        Some(user) => {
            report.ok("user", format!("the member runs as {}", user.name));
            host::directories(&config, user, is_root, &mut report);
            if is_root {
                // The remaining checks must see what the agent will see.
                privileges::become_user(user)?;
            }
        }
        None if is_root => report.problem(
            "user",
            format!("`{}` is not an unprivileged system user", config.user),
            "install the database, or set `user` in the config file to the database's system user",
        ),
        None => {}
    }
    connect::block_on(async {
        let view = match (&identity, &token) {
            (Some(_), _) => cluster::View::of_member(&config, &mut report).await,
            (None, Some(token)) => cluster::View::of_token(&config, token, &mut report).await,
            (None, None) => cluster::View::of_new_member(&mut report),
        };
        let known = identity.as_ref().map(|identity| identity.engine);
        let engine = known.or(view.status.as_ref().map(|status| status.engine)).or(engine);
        let engine = engine.unwrap_or_else(|| config.implied_engine());
        let major = view.status.as_ref().and_then(|status| status.major_version);
        if engine.has_database() {
            host::database(&config, engine, major, &mut report);
            package::check(&config, engine, identity.is_some(), &mut report);
        }
        host::ports(&config, engine, view.agent_pid.is_some(), &mut report);
        host::disk(&config, &mut report);
        host::limits(view.agent_pid, &mut report);
        host::services(&config, engine, &mut report).await;
        if let Some(status) = &view.status {
            cluster::judge(&config, status, identity.is_some(), &mut report);
            if identity.is_some() {
                settings::check(&config, engine, &mut report).await;
            }
        }
        Ok(())
    })?;
    let problems = report.0.iter().filter(|finding| finding.level == Level::Problem).count();
    match global.json {
        true => output::print_json(
            &json!({"member": config.name, "problems": problems, "findings": report.0}),
        ),
        false => output::print(&report.text(terminal::colours())),
    }
    match problems {
        0 => Ok(()),
        _ => Err(Fail::new(
            format!("{} did not pass the checks", config.name),
            format!("the report has {problems} problem{}", if problems == 1 { "" } else { "s" }),
            "Correct each problem, then run `sempre doctor` again.",
        )),
    }
}
