//! The checks of what the database's package imposes on a member: its AppArmor profile, and the
//! owner of its data directory.

use super::{Level, Report};
use crate::engines;
use sempre_engine::applications::PackageRules;
use sempre_member::Config;
use sempre_model::{Engine, MemberKind};
use std::{
    fs,
    path::{Path, PathBuf},
};

const PROFILES: &str = "/etc/apparmor.d";
const ENABLED: &str = "/sys/module/apparmor/parameters/enabled";

/// Checks that the server can use the member's files, now and after an upgrade of its package.
///
/// A profile may allow more than the rules that this check understands, or may not be loaded. So a
/// member gets only a warning: if its server cannot run, the status reports that as a problem.
pub fn check(config: &Config, engine: Engine, is_member: bool, report: &mut Report) {
    let driver = engines::driver(engine).0.filter(|_| config.kind == MemberKind::Data);
    let Some(rules) = driver.and_then(|it| it.applications().package_rules(config)) else { return };
    let data_dir = config.data_dir().map(resolved);
    if let Some(dir) = &data_dir
        && config.user != rules.owner
        && rules.data_dirs.iter().any(|it| resolved(Path::new(it)) == *dir)
    {
        let (dir, owner) = (dir.display(), rules.owner);
        let what = format!("an upgrade of the database's package gives {dir} to the user {owner}");
        let fix = format!("run the member as {owner}, or move its data directory");
        report.add(Level::Warning, "package", what, &fix);
    }
    let has_apparmor = fs::read_to_string(ENABLED).is_ok_and(|it| it.trim() == "Y")
        && Path::new(PROFILES).join("tunables").is_dir();
    if has_apparmor {
        let needed = needed(&resolved(&config.dir), data_dir.as_deref());
        let level = if is_member { Level::Warning } else { Level::Problem };
        apparmor(Path::new(PROFILES), &rules, needed, level, report);
    }
}

/// The path without symbolic links, as AppArmor sees it. Its end may not exist yet.
fn resolved(path: &Path) -> PathBuf {
    let resolve = |base: &Path| {
        let mut found = base.canonicalize().ok()?;
        found.extend(path.strip_prefix(base).ok()?);
        Some(found)
    };
    path.ancestors().find_map(resolve).unwrap_or_else(|| path.to_owned())
}

/// A file rule of a profile.
struct Rule {
    path: String,
    access: String,
}

impl Rule {
    /// The rules that give a server a directory.
    fn for_dir(dir: &Path) -> [Self; 2] {
        [("/", "r"), ("/**", "rwk")].map(|(end, access)| Self {
            path: format!("{}{end}", dir.display()),
            access: access.into(),
        })
    }

    /// The rules of the form `PATH ACCESS,` in these lines.
    fn parse(lines: &[String]) -> impl Iterator<Item = Self> {
        lines.iter().flat_map(|line| line.split(',')).filter_map(|rule| {
            let (path, access) = rule.trim().rsplit_once(char::is_whitespace)?;
            let path = path.trim_start_matches("owner ").trim().trim_matches('"');
            Some(Self { path: path.into(), access: access.into() })
        })
    }

    fn covers(&self, other: &Self) -> bool {
        let below = self.path.strip_suffix("**").and_then(|dir| other.path.strip_prefix(dir));
        (self.path == other.path || below.is_some_and(|rest| !rest.is_empty()))
            && other.access.chars().all(|mode| self.access.contains(mode))
    }

    fn text(&self) -> String {
        let quote = if self.path.contains(' ') { "\"" } else { "" };
        format!("`{quote}{}{quote} {},`", self.path, self.access)
    }
}

/// The rules that a member's server needs.
fn needed(member_dir: &Path, data_dir: Option<&Path>) -> Vec<Rule> {
    let [_, files] = Rule::for_dir(member_dir);
    let mut rules = vec![files];
    if let Some(dir) = data_dir.filter(|dir| !dir.starts_with(member_dir)) {
        rules.extend(Rule::for_dir(dir));
        // A clone is prepared in a directory alongside the data, if that can be created.
        let staging = sempre_fs_util::beside(dir, "*");
        if !staging.starts_with(dir) {
            let [_, files] = Rule::for_dir(&staging);
            rules.push(files);
        }
    }
    rules
}

/// The lines of a file, without comments and empty lines.
fn lines(file: &Path) -> Vec<String> {
    let text = fs::read_to_string(file).unwrap_or_default();
    let code = text.lines().filter_map(|line| line.split('#').next()).map(str::trim);
    code.filter(|line| !line.is_empty()).map(str::to_owned).collect()
}

/// `level` is that of missing rules in an installed profile.
fn apparmor(
    profiles: &Path,
    package: &PackageRules,
    mut needed: Vec<Rule>,
    level: Level,
    report: &mut Report,
) {
    let file = |dir: &str| profiles.join(dir).join(package.profile);
    let (profile, local) = (profiles.join(package.profile), file("local"));
    let packaged = lines(&profile);
    // Later blocks are the profiles of helper programs.
    let header = packaged.iter().find(|line| line.ends_with('{'));
    let is_off = header.is_some_and(|line| line.contains("complain"))
        || ["disable", "force-complain"].iter().any(|dir| file(dir).symlink_metadata().is_ok());
    if is_off || header.is_none() && !package.profile_is_new {
        return report.ok("apparmor", "no profile confines the server");
    }
    let own = lines(&local);
    let mut allowed = Vec::from_iter(Rule::parse(&packaged).chain(Rule::parse(&own)));
    allowed.extend(package.data_dirs.iter().flat_map(|dir| Rule::for_dir(Path::new(dir))));
    needed.retain(|rule| !allowed.iter().any(|it| it.covers(rule)));
    if needed.is_empty() {
        return report.ok("apparmor", "the server's profile allows the member's directories");
    }
    let rules = Vec::from_iter(needed.iter().map(Rule::text)).join(" and ");
    let (profile, add) = (profile.display(), format!("add {rules} to {}", local.display()));
    if header.is_some() {
        let what = format!("{profile} keeps the server from opening the member's files");
        report.add(
            level,
            "apparmor",
            what,
            &format!("{add}, and run `apparmor_parser -r {profile}`"),
        );
    } else {
        let what = format!(
            "a newer package installs {profile}, after which the server cannot open the member's files"
        );
        report.add(Level::Warning, "apparmor", what, &add);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PACKAGE: PackageRules = PackageRules {
        profile: "server",
        profile_is_new: true,
        data_dirs: &["/var/lib/packaged"],
        owner: "db",
    };
    const PROFILE: &str =
        "profile server /usr/sbin/server {\n  profile /bin/sh flags=(complain) {\n  }\n}\n";

    /// The level and the advice for these directories, with these files among the profiles.
    fn finding(dirs: &[&str], files: &[(&str, &str)]) -> (Level, String) {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let file = root.path().join(name);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        }
        let needed = dirs.iter().flat_map(|dir| Rule::for_dir(Path::new(dir))).collect();
        let mut report = Report::default();
        apparmor(root.path(), &PACKAGE, needed, Level::Problem, &mut report);
        let found = report.0.remove(0);
        (found.level, found.fix.unwrap_or_default())
    }

    #[test]
    fn missing_rules_are_a_problem_with_the_profile_and_a_warning_before_it() {
        let dirs = ["/srv/my data", "/var/lib/packaged"];
        let (level, fix) = finding(&dirs, &[("server", PROFILE)]);
        assert!(level == Level::Problem && fix.contains("apparmor_parser -r"), "{fix}");
        let (level, fix) = finding(&dirs, &[("server", "# empty\n")]);
        assert!(level == Level::Warning && !fix.contains("packaged"), "{fix}");

        let advised = Vec::from_iter(fix.split('`').skip(1).step_by(2)).join("\n");
        for (local, expected) in [
            (advised.as_str(), Level::Ok),
            ("owner /srv/** rwk, # all", Level::Ok),
            ("/srv/** rw,", Level::Problem),
            ("# /srv/** rwk,", Level::Problem),
            ("deny /srv/** rwk,", Level::Problem),
            ("\"/srv/my data/**\" rwk,", Level::Problem),
        ] {
            let files = [("server", PROFILE), ("local/server", local)];
            assert_eq!(finding(&dirs, &files).0, expected, "{local}");
        }
    }

    #[test]
    fn profile_that_is_not_enforced_needs_no_rules() {
        let complains = "profile server /usr/sbin/server flags=(complain) {\n}\n";
        assert_eq!(finding(&["/srv"], &[("server", complains)]).0, Level::Ok);
        assert_eq!(finding(&["/srv"], &[("server", PROFILE), ("disable/server", "")]).0, Level::Ok);
    }
}
