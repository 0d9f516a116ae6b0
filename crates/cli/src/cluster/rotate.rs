//! `sempre rotate`. The members carry out the rotation; the command starts and watches it.

use crate::{
    arguments::cluster::{RotateArgs, SecretName},
    cluster::wait::{Limit, Poll, Wait},
    connect::GlobalOptions,
    terminal::{self, Progress, fail::Fail},
};
use sempre_api::{
    Action, Details, codes,
    rotation::{RotateBody, RotationStatus},
    units,
};
use sempre_member::MemberDir;
use sempre_model::rotation::Secret;
use std::{collections::BTreeSet, io::IsTerminal, time::Duration};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const QUESTION: &str = "Use the new secrets, and refuse the old ones?";

/// Runs the command.
pub async fn run(global: &GlobalOptions, how: RotateArgs) -> Result<(), Fail> {
    let limit = units::parse_ms(&how.timeout).map(Duration::from_millis).ok_or_else(|| {
        let what = format!("`{}` cannot be used as --timeout", how.timeout);
        Fail::usage(what, "expected a duration", "Use a value such as 30s, 5min or 1h.")
    })?;
    let asks = !(how.yes || how.prepare || how.cancel);
    if asks && !std::io::stdin().is_terminal() {
        let next =
            "Add --prepare to update the clients first, or --yes to replace the secrets now.";
        return Err(Fail::usage("nothing was done", "there is no terminal to confirm on", next));
    }
    let secrets = how.secrets.iter().flat_map(SecretName::secrets).copied().collect();
    let request = RotateBody { secrets, prepare: !how.yes && !how.cancel, cancel: how.cancel };
    let (mut status, mut replaced) = request_and_wait(global, request, limit).await?;
    if let Some(prepared) = status.current.clone() {
        eprint!("{}", advice(global, &prepared.secrets, "rest.token.next")?);
        if !asks || terminal::confirm(false, QUESTION).is_err() {
            let next = "`sempre rotate --yes` finishes the rotation; `--cancel` ends it";
            return say(global, &status, &format!("prepared, and nothing is replaced yet: {next}"));
        }
        let request = RotateBody { secrets: prepared.secrets, ..RotateBody::default() };
        (status, replaced) = request_and_wait(global, request, limit).await?;
    }
    if how.cancel {
        return say(global, &status, "the rotation was cancelled; the old secrets stay in use");
    }
    if replaced.is_empty() {
        let why = "another command cancelled the rotation";
        return Err(Fail::new("no secret was replaced", why, "Run `sempre rotate` again."));
    }
    eprint!("{}", advice(global, &replaced, "rest.token")?);
    let names = Secret::list(&replaced);
    say(global, &status, &format!("replaced {names}; every member refuses the old values"))
}

fn say(global: &GlobalOptions, status: &RotationStatus, text: &str) -> Result<(), Fail> {
    global.print_line(status, text);
    Ok(())
}

/// What the administrator must give to clients.
fn advice(global: &GlobalOptions, secrets: &BTreeSet<Secret>, token: &str) -> Result<String, Fail> {
    let dir = MemberDir::new(&global.read_config()?);
    let mut text = String::new();
    if secrets.contains(&Secret::Ca) {
        text += &format!(
            "Clients that verify the cluster's CA (sslrootcert, --ssl-ca, tlsCAFile, \
             a standalone router with --ca) need a new copy of {}\n",
            dir.tls().join(sempre_net::CA_FILE).display()
        );
    }
    if secrets.contains(&Secret::Token) {
        let file = dir.root().join(token);
        text += &format!("Programs that send the REST token need the one in {}\n", file.display());
    }
    Ok(text)
}

/// Sends the request, and waits until the rotation has ended or is prepared. Also returns the
/// secrets that it has replaced.
async fn request_and_wait(
    global: &GlobalOptions,
    request: RotateBody,
    limit: Duration,
) -> Result<(RotationStatus, BTreeSet<Secret>), Fail> {
    let client = global.client()?;
    let done = client.act(&Action::Rotate(request)).await?;
    let (began, mut is_exposed) = match done.data {
        Some(Details::Rotation { began_unix_ms, exposed }) => (began_unix_ms, exposed),
        _ => (None, false),
    };
    let progress = Progress::start("rotating");
    let mut shown = String::from("no member has answered");
    let poll = async || {
        // The client is created each time, because the CA file changes.
        let status = global.client()?.get::<RotationStatus>("/v1/rotation", READ_TIMEOUT).await;
        let Some(status) = status.ok().filter(|status| status.record_version >= done.version)
        else {
            return Ok(Poll::Unanswered);
        };
        let ours = status.current.as_ref().filter(|now| Some(now.began_unix_ms) == began);
        is_exposed |= ours.is_some_and(|ours| ours.exposed);
        match ours {
            Some(ours) if ours.is_prepared() => return Ok(Poll::Ready((status, BTreeSet::new()))),
            Some(ours) if ours.describe() != shown => {
                shown = ours.describe();
                progress.step(&shown);
            }
            Some(_) => {}
            None => {
                if is_exposed {
                    eprintln!(
                        "warning: a member that was removed during this rotation may know its secrets; run `sempre rotate` again"
                    );
                }
                let all = status.replaced_unix_ms.iter();
                let replaced = all.filter(|(_, at)| Some(**at) == began).map(|(s, _)| *s).collect();
                return Ok(Poll::Ready((RotationStatus { current: None, ..status }, replaced)));
            }
        }
        Ok(Poll::Pending)
    };
    let ended = Wait::new(&client, Limit::Total(limit)).every(POLL_INTERVAL).until(poll).await?;
    ended.ok_or_else(|| {
        let next = "The members continue when the cause is removed. Repeat the command to wait.";
        Fail::coded(codes::TIMED_OUT, "the rotation is not finished", shown).next(next)
    })
}
