//! `sempre config hba`: the client rules of `pg_hba.conf`.

use crate::{
    arguments::cluster::HbaTask,
    connect::GlobalOptions,
    engines,
    terminal::{fail::Fail, output},
};
use sempre_api::{Action, Client, render::clean};
use sempre_engine::validate::check_action;
use sempre_member::MemberDir;

const UNCHANGED: &str = "the rules were not changed";

/// The cluster's rules, or if it has none those of this member's own file. The flag is true for the
/// cluster's.
pub async fn current(global: &GlobalOptions, client: &Client) -> Result<(Vec<String>, bool), Fail> {
    let shared = super::read(&client.config().await?)?.hba;
    if !shared.is_empty() {
        return Ok((shared, true));
    }
    let unreadable = |why: String| {
        let next = "Run the command as root on a member with a database.";
        Fail::new("each member uses its own pg_hba.conf, which could not be read", why, next)
    };
    let config = global.read_config().map_err(|error| unreadable(error.summary()))?;
    let file = config
        .postgres
        .hba_file
        .clone()
        .unwrap_or(MemberDir::new(&config).data().join("pg_hba.conf"));
    let text = sempre_fs_util::read_input_no_follow(&file);
    let text = text.map_err(|error| unreadable(format!("{}: {error}", file.display())))?;
    let text = text.replace("\r\n", "\n").replace("\\\n", "");
    let rules = text.lines().map(str::trim).filter(|it| !it.is_empty() && !it.starts_with('#'));
    Ok((rules.map(Into::into).collect(), false))
}

/// Whether two rules differ only in white space.
pub fn is_same(a: &str, b: &str) -> bool {
    a.split_whitespace().eq(b.split_whitespace())
}

/// Whether `earlier` matches every client that `later` matches.
pub fn covers(earlier: &str, later: &str) -> bool {
    let [earlier, later] = [earlier, later].map(|it| it.split_whitespace().collect::<Vec<_>>());
    let ([kind, a @ ..], [other, b @ ..]) = (&earlier[..], &later[..]) else { return false };
    let field = |index: usize| {
        let (a, b) = (*a.get(index)?, *b.get(index)?);
        let networks = a.parse::<ipnet::IpNet>().ok().zip(b.parse::<ipnet::IpNet>().ok());
        // An address without a prefix length has its mask in the next field.
        let is_equal = a == b && a.parse::<std::net::IpAddr>().is_err();
        Some(
            is_equal
                || a == "all" && !b.contains("replication")
                || networks.is_some_and(|(a, b)| a.contains(&b)),
        )
    };
    let fields = if *kind == "local" { 2 } else { 3 };
    (kind == other || *kind == "host" && other.starts_with("host"))
        && (0..fields).all(|index| field(index) == Some(true))
}

/// Runs the command.
pub async fn run(global: &GlobalOptions, client: &Client, task: HbaTask) -> Result<(), Fail> {
    let driver = engines::driver(super::engine(client).await?.unwrap_or_default());
    check_action(driver, &Action::SetHba(Vec::new()))?;
    let (before, is_shared) = current(global, client).await?;
    let mut rules = before.clone();
    let unknown = |why| Fail::usage(UNCHANGED, why, "`sempre config hba list` shows the rules.");
    match task {
        HbaTask::List => {}
        HbaTask::Add { rule, position } => {
            let rule = rule.join(" ");
            let known = rules.iter().position(|it| is_same(it, &rule));
            let rule = known.map_or(rule, |index| rules.remove(index));
            let index = position.map_or(Some(known.unwrap_or(rules.len())), |at| at.checked_sub(1));
            let index = index.filter(|index| *index <= rules.len());
            let index = index.ok_or_else(|| unknown("--position is outside the list"))?;
            if let Some(number) =
                rules[..index].iter().position(|it| covers(it, &rule)).map(|n| n + 1)
            {
                eprintln!(
                    "warning: the rule has no effect, because rule {number} matches its clients \
                     first; remove that one, or repeat the command with --position {number}"
                );
            }
            rules.insert(index, rule);
        }
        HbaTask::Remove { rule } => {
            let rule = rule.join(" ");
            let mut numbered = rules.iter().zip(1..);
            let index =
                numbered.position(|(it, number)| rule.parse() == Ok(number) || is_same(it, &rule));
            rules.remove(index.ok_or_else(|| unknown("there is no such rule"))?);
            if rules.is_empty() {
                let why = "without any rule, each member would use its own pg_hba.conf again";
                return Err(Fail::usage(UNCHANGED, why, "Add another rule first."));
            }
        }
    }
    if rules != before {
        client.act(&Action::SetHba(rules.clone())).await?;
    }
    if global.json {
        output::print_json(&serde_json::json!({ "hba": rules }));
        return Ok(());
    }
    rules.iter().zip(1..).for_each(|(rule, n)| output::print(&format!("{n:3}  {}\n", clean(rule))));
    if !is_shared && rules != before {
        eprintln!("these rules now replace the pg_hba.conf of every member");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn rule_is_covered_only_by_one_that_matches_all_its_clients() {
        for (earlier, later, is_covered) in [
            ("host all all all md5", "hostssl a b 10.0.0.0/8 reject", true),
            ("host a all 10.0.0.0/8 md5", "host a b 10.1.0.0/16 reject", true),
            ("host all all 10.1.0.0/16 md5", "host a b 10.0.0.0/8 reject", false),
            ("host all all all md5", "host replication b all md5", false),
            ("hostssl all all all md5", "host a b all md5", false),
            ("local all all peer", "local a b md5", true),
        ] {
            assert_eq!(super::covers(earlier, later), is_covered, "{earlier} / {later}");
        }
    }
}
