//! `sempre operations`: lists the long operations, waits for one, or cancels one.

use crate::{
    arguments::cluster::OperationsArgs,
    cluster::{
        act,
        wait::{Limit, Outcome, Poll, SILENCE_TIMEOUT, Wait, too_long},
    },
    connect::GlobalOptions,
    terminal::{self, Progress, fail::Fail},
};
use sempre_api::{
    Action, Client, codes,
    operations::{OperationList, OperationRequest},
    render::{clean, render_operations},
};
use sempre_model::operation::Operation;

/// Runs the command.
pub async fn run(global: &GlobalOptions, how: OperationsArgs) -> Result<(), Fail> {
    let client = global.client()?;
    let list = client.operations().await?;
    if let Some(id) = how.cancel {
        terminal::confirm(how.yes, &format!("Cancel the {}?", clean(&find(&list, id)?.title())))?;
        act::say(global, &client.act(&Action::Operation(OperationRequest::Cancel { id })).await?);
    } else if let Some(id) = how.wait {
        let ended = wait(&client, list, id).await?;
        global.print(&ended, &format!("the {} has succeeded\n", clean(&ended.title())));
    } else {
        global.print(&list, &render_operations(&list, terminal::colours(), terminal::width()));
    }
    Ok(())
}

fn find(list: &OperationList, id: u64) -> Result<&Operation, Fail> {
    list.find(id).ok_or_else(|| {
        let why = "it was never requested in this cluster, or it is no longer kept";
        Fail::usage(format!("there is no operation {id}"), why, "`sempre operations` lists them.")
    })
}

async fn wait(client: &Client, list: OperationList, id: u64) -> Result<Operation, Fail> {
    let title = clean(&find(&list, id)?.title());
    let progress = Progress::start(format!("waiting for the {title}"));
    let mut version = list.version;
    let poll = async || {
        let Some(list) = client.operations().await.ok().filter(|it| it.version >= version) else {
            return Ok(Poll::Unanswered);
        };
        version = list.version;
        let operation = find(&list, id)?;
        let (verb, why) = match Outcome::of(operation) {
            Some(Outcome::Succeeded) => return Ok(Poll::Ready(operation.clone())),
            Some(Outcome::Failed(why)) => ("has failed", why),
            Some(Outcome::Cancelled(why)) => ("was cancelled", why),
            None => {
                let why = clean(operation.why.as_deref().unwrap_or_default());
                progress.note(format!("{title}: {why}"));
                return Ok(Poll::Pending);
            }
        };
        let failed = Fail::coded(codes::REFUSED, format!("the {title} {verb}"), clean(&why));
        Err(failed.next("`sempre status` shows the state of the cluster."))
    };
    let ended = Wait::new(client, Limit::Silence(SILENCE_TIMEOUT)).until(poll).await?;
    ended.ok_or_else(|| too_long(format!("no member reports the outcome of the {title}")))
}
