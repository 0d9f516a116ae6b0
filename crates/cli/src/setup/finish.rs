//! The steps of `sempre setup` that need the running member.

use super::{plan::Plan, repeated, schedule, sources};
use crate::{
    arguments::{SetupArgs, TieBreakerTask},
    cluster::{
        config::{self, hba},
        wait::{self, Limit, Poll, Wait},
    },
    connect::{self, GlobalOptions},
    subprocess::{self, option},
    terminal::{Progress, fail::Fail, output},
};
use sempre_api::{
    Action, Client, Details, Status,
    action::TOKEN_TTL_SECONDS,
    application::{Account, ApplicationRequest, ConnectionStrings},
    policy_edit::policy_pairs,
    status::{MemberRole, MemberState},
};
use sempre_member::{Config, MemberDir, config::RestTls};
use sempre_model::host_port;
use std::time::Duration;

/// How long the member may make no progress.
const STALL_LIMIT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The rule of a new cluster that admits every network.
const OPEN_RULE: &str = "host all all all scram-sha-256";

/// Waits for the member, creates what is missing, and prints how to go on.
pub async fn run(
    global: &GlobalOptions,
    how: &SetupArgs,
    plan: &Plan,
    account: Option<Account>,
) -> Result<(), Fail> {
    let (client, status) = until_serving(global, plan).await?;
    if how.cluster.iter().any(|name| *name != status.cluster) {
        return Err(super::unusable(
            format!("the cluster's name is {}", status.cluster),
            "Remove --cluster.",
        ));
    }
    allow(global, &client, how, plan, !how.allow_is_proposed).await?;
    if let Some(file) = how.take_over.as_ref().filter(|_| status.repositories.is_empty()) {
        sources::take_over(global, how, plan, file)?;
    } else if how.has_repository() && status.repositories.is_empty() {
        create_repository(global, &client, how, plan).await?;
    }
    if how.take_over.is_some() || !status.repositories.is_empty() {
        let policy = config::read(&client.config().await?)?.state().policy;
        let notes = repeated::backup_options(how, &policy, &client.status().await?.repositories);
        notes.iter().for_each(|note| eprintln!("warning: {note}"));
    }
    let console = console_url(&plan.config);
    sources::add_file_set(global, &client.status().await?, how, plan)?;
    if !plan.engine.has_database() {
        match global.json {
            true => output::print_json(
                &serde_json::json!({"member": plan.config.name, "console": console}),
            ),
            false => {
                output::print("The machine is set up. `sempre status` shows its backups.\n");
                explain_login(&plan.config, &console);
            }
        }
        return Ok(());
    }
    offer_tie_breaker(&client, how).await?;
    let mut tokens = Vec::new();
    for _ in (status.members.len()..how.members.into()).filter(|_| how.join.is_none()) {
        let done = client.act(&Action::IssueToken { ttl_seconds: TOKEN_TTL_SECONDS }).await?;
        tokens.extend(done.token().map(str::to_owned));
    }
    let mut url =
        client.get::<ConnectionStrings>("/v1/applications", READ_TIMEOUT).await?.read_write;
    // The account comes last, so that no failure can keep its password from being printed.
    if let Some(account) = account {
        let done =
            client.act(&Action::Application(ApplicationRequest::Create(account.clone()))).await?;
        eprintln!("{}", done.message);
        let Account { user, database, password, networks } = account;
        let is_new = done.data == Some(Details::Account { created: true });
        if is_new
            && how.allow_is_proposed
            && let Err(error) = allow(global, &client, how, plan, true).await
        {
            eprintln!(
                "warning: {user} has no rule; repeat the command with --allow: {}",
                error.summary()
            );
        }
        if !is_new && !how.allow_is_proposed && !networks.is_empty() {
            eprintln!(
                "warning: --allow does not change the hosts of {user}; use RENAME USER or CREATE USER"
            );
        }
        let is_shown = is_new && how.app_password_file.is_none();
        let login = if is_shown { format!("{user}:{password}@") } else { format!("{user}@") };
        url = url.replacen("/DATABASE", &format!("/{database}"), 1).replacen("USER@", &login, 1);
    }
    if global.json {
        let member = &plan.config.name;
        output::print_json(
            &serde_json::json!({"member": member, "join_tokens": tokens, "connection_string": url, "console": console}),
        );
        return Ok(());
    }
    let mut text =
        format!("\n{} is a member of the cluster {}.\n", plan.config.name, status.cluster);
    if !tokens.is_empty() {
        text += "Within an hour, run one of these commands on each other machine:\n\n";
        let is_shared = how.has_repository() && (how.backup_dir.is_none() || how.backup_shared);
        let has_standbys = how.topology.iter().all(|it| it == "standbys")
            && !plan.engine.default_topology().elects_primary();
        let option =
            if how.members == 2 && is_shared && has_standbys { " --tie-breaker main" } else { "" };
        text.extend(
            tokens.iter().map(|token| format!("    sempre setup --join {token}{option}\n")),
        );
        text += "\nThe last of them prints the connection string with all addresses.\n";
    }
    output::print(&format!("{text}Applications connect with:\n\n    {url}\n"));
    explain_login(&plan.config, &console);
    Ok(())
}

fn console_url(config: &Config) -> String {
    let scheme = if config.rest.tls == RestTls::Off { "http" } else { "https" };
    format!("{scheme}://{}/ui", host_port::join(&config.addresses[0], config.ports.rest))
}

/// It goes to standard error, because scripts take the last line of the output.
fn explain_login(config: &Config, url: &str) {
    eprintln!("\nThe console is at {url}");
    if config.rest.tls != RestTls::Off && config.rest.cert_file.is_none() {
        let ca = MemberDir::new(config).tls().join(sempre_net::CA_FILE);
        eprintln!("The browser must trust the cluster's CA, {}.", ca.display());
    }
    eprintln!("To log in, paste the token that `sempre access add NAME --role admin` prints.");
}

/// Sets the tie-breaker that the flag names, or asks for one if the status recommends it.
async fn offer_tie_breaker(client: &Client, how: &SetupArgs) -> Result<(), Fail> {
    let (status, mut chosen) = (client.status().await?, how.tie_breaker.clone());
    let is_useful = status.tie_breaker.is_none()
        && status.oddities.iter().any(|it| it.is(sempre_model::Condition::TieBreakerMissing));
    if is_useful && !status.repositories.is_empty() {
        let names =
            Vec::from_iter(status.repositories.iter().map(|it| it.name.as_str())).join(", ");
        super::questions::fill(
            &mut chosen,
            how.yes,
            &format!("If no third member follows: repository that breaks the tie ({names})"),
            "",
        )?;
    }
    match chosen {
        Some(repository)
            if status.tie_breaker.as_ref().is_none_or(|it| it.repository != repository) =>
        {
            eprintln!("{}", client.act(&TieBreakerTask::Set { repository }.into()).await?.message);
        }
        None if is_useful => eprintln!(
            "two members fail over only with a third, or after `sempre tie-breaker set REPOSITORY`"
        ),
        _ => {}
    }
    Ok(())
}

async fn until_serving(global: &GlobalOptions, plan: &Plan) -> Result<(Client, Status), Fail> {
    let (me, progress) = (&plan.config.name, Progress::start("waiting for the member"));
    let stalled = |why: String| {
        wait::too_long(format!("{me} does not serve yet{why}"))
            .next("Read `sempre status` and `journalctl -u sempre`. Repeat the command to finish.")
    };
    // Each poll creates its own client, so this wait needs none.
    let unused = Client::new(Vec::<String>::new(), None)?;
    let wait = Wait::new(&unused, Limit::Total(STALL_LIMIT)).every(POLL_INTERVAL);
    let answered = wait.until(async || Ok(Poll::from(try_connect(global).await))).await?;
    let (client, _) = answered.ok_or_else(|| stalled(String::new()))?;
    check_certificate_files(&client, plan).await?;
    let serves = |status: &Status| {
        let own = status.members.iter().find(|member| member.name == *me);
        (status.has_writable_source() || !status.engine.has_database() && status.raft.quorum)
            && own.is_some_and(|own| {
                own.role == MemberRole::Witness
                    || matches!(
                        own.state,
                        MemberState::Running | MemberState::Streaming | MemberState::Delayed
                    )
            })
    };
    let wait = Wait::advancing(&client, STALL_LIMIT, Some(&progress)).every(POLL_INTERVAL);
    let poll = async || Ok(Poll::from(try_connect(global).await.filter(|it| serves(&it.1))));
    if let Some(ready) = wait.until(poll).await? {
        return Ok(ready);
    }
    let warnings = client.status().await?.oddities;
    Err(stalled(warnings.iter().map(|it| format!("; {}: {}", it.what, it.why)).collect()))
}

/// A new client and the status. A new member has the token only once it has the cluster state.
async fn try_connect(global: &GlobalOptions) -> Option<(Client, Status)> {
    let client = connect::private_client(global).ok()?;
    client.get::<ConnectionStrings>("/v1/applications", READ_TIMEOUT).await.ok()?;
    let status = client.status().await.ok()?;
    Some((client, status))
}

/// A server does not start without the certificate files that the cluster's parameters name.
async fn check_certificate_files(client: &Client, plan: &Plan) -> Result<(), Fail> {
    if plan.config.kind == sempre_model::MemberKind::Witness {
        return Ok(());
    }
    let parameters = config::ServerSettings::of(client).await?.parameters;
    for name in ["ssl_cert_file", "ssl_key_file", "ssl_ca_file"] {
        let file = std::path::Path::new(parameters.get(name).map_or("", String::as_str));
        let is_cloned = file.is_relative() || file.starts_with(MemberDir::new(&plan.config).data());
        if !is_cloned && file.try_exists().is_ok_and(|exists| !exists) {
            let why = format!(
                "the cluster's `{name}`, {}, does not exist on this machine",
                file.display()
            );
            return Err(Fail::new(
                "the setup is not finished",
                why,
                "Install the file, and repeat the command.",
            ));
        }
    }
    Ok(())
}

/// Adds a rule for each network. In a new cluster, they replace the rule that admits all networks.
async fn allow(
    global: &GlobalOptions,
    client: &Client,
    how: &SetupArgs,
    plan: &Plan,
    may_widen: bool,
) -> Result<(), Fail> {
    if how.allow.is_empty() || !plan.engine.capabilities().hba {
        return Ok(());
    }
    let (before, is_shared) = hba::current(global, client).await?;
    let mut rules = before.clone();
    if !is_shared && plan.adopted().is_none() {
        rules.retain(|rule| !hba::is_same(rule, OPEN_RULE));
    }
    if !may_widen && rules == before {
        return Ok(());
    }
    let [database, user] = [&how.app_database, &how.app_user].map(|name| match name {
        Some(name) if is_shared => format!("\"{name}\""),
        _ => "all".into(),
    });
    for network in &how.allow {
        let rule = format!("host {database} {user} {} scram-sha-256", network.trunc());
        match rules.iter().find(|earlier| hba::covers(earlier, &rule)) {
            Some(earlier) if hba::is_same(earlier, &rule) => {}
            Some(earlier) if earlier.split_whitespace().any(|word| word == "reject") => {
                let why = format!("this rule rejects {network}: {earlier}");
                let next = format!(
                    "Put the rule `{rule}` before it with `sempre config hba add RULE --position 1`, and repeat the command."
                );
                return Err(Fail::new("the setup is not finished", why, next));
            }
            Some(_) if how.allow_is_proposed => {}
            Some(earlier) => {
                eprintln!("{network} gets no rule, because this one applies: {earlier}")
            }
            None => rules.push(rule),
        }
    }
    if rules != before {
        client.act(&Action::SetHba(rules)).await?;
    }
    Ok(())
}

async fn create_repository(
    global: &GlobalOptions,
    client: &Client,
    how: &SetupArgs,
    plan: &Plan,
) -> Result<(), Fail> {
    let dir = how.backup_dir.as_ref().and_then(|dir| std::path::absolute(dir).ok());
    let is_served = plan.config.repository.iter().any(|it| Some(&it.folder) == dir.as_ref());
    let holder = (dir.is_some() && !how.backup_shared).then_some(&plan.config.name);
    let options = [
        option("dir", dir.as_ref().map(|dir| dir.display())),
        option(if is_served { "on" } else { "member" }, holder),
        option("s3", how.backup_s3.as_ref()),
        option("s3-endpoint", how.s3_endpoint.as_ref()),
        option("server-token", how.server_token.as_ref().map(|file| file.display())),
        option("s3-region", how.s3_region.as_ref()),
        option("s3-credentials", how.s3_credentials.as_ref().map(|file| file.display())),
    ];
    // A repeated run skips this function once the repository exists.
    let (keys, before) =
        (schedule::keys(how), config::read(&client.config().await?)?.state().policy);
    client.act(&Action::SetPolicy(keys.to_vec())).await?;
    let words = ["backup", "init", "main"].map(String::from).into_iter();
    let words = Vec::from_iter(words.chain(options.into_iter().flatten()));
    if let Err(error) = subprocess::sempre(&global.config, &words) {
        // A later take-over would prefer these values to the retention that the repository has stored.
        let old = policy_pairs(&before).into_iter().map(|(key, value)| (key.to_owned(), value));
        let old = old.filter(|(key, _)| keys.iter().any(|(changed, _)| changed == key));
        client.act(&Action::SetPolicy(old.collect())).await?;
        return Err(error);
    }
    eprintln!(
        "warning: the backups cannot be read without their key; store the output of `sempre backup key` off-site"
    );
    Ok(())
}
