//! A client's session: everything that outlives the server connection it has at the moment.

use super::{
    Front,
    ask::AskError,
    begin::{NotIn, held_in_vain},
    carry::Carried,
    channel::Channel,
    kills::Number,
    left::Left,
    link::{Link, NoLink, Who, log_in},
    near,
    secret::Secret,
    statements::{Attachment, Statements},
    trace::Trace,
    words::not_carriable,
};
use crate::{
    CutReason, farewell,
    hold::{Hold, Why},
    near::Address,
    sessions::Cut,
    stats::count,
};
use sempre_wire::my::{Failure, SCRAMBLE, capability::CACHE_METADATA, status};
use std::{future::poll_fn, task::Poll, time::Duration};
use tokio::time::{self, Instant};

/// How long a server may take to log a session in and to restore its state.
const LOG_IN_TIMEOUT: Duration = Duration::from_secs(60);

/// See the module.
pub(super) struct Session<'a> {
    pub front: &'a Front,
    pub client: Channel,
    pub who: Who,
    pub number: Number,
    pub link: Option<Link>,
    /// The one before, if it was lost.
    pub left: Option<Left>,
    /// Counts the servers it had.
    pub attachment: Attachment,
    pub carried: Carried,
    pub statements: Statements,
    /// The newest [`status`].
    pub status: u16,
    /// In the transaction that is open something was written, perhaps.
    pub wrote: bool,
    /// The client has begun a transaction that no server knows of: see [`super::deferred`].
    pub deferred: bool,
    /// In front of the newest COMMIT.
    pub trace: Option<Trace>,
    /// The server took a transaction with it, and the client does not know yet.
    pub doomed: bool,
    /// Should the server be lost, what is under way may be committed.
    pub in_doubt: bool,
    pub said: Said,
    /// What the client was greeted with.
    pub scramble: [u8; SCRAMBLE],
}

/// How much of the answer to its newest command the client was given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Said {
    Nothing,
    /// Whole packets: an error can stand in the place of the rest.
    Part,
    /// It ends in the middle of a packet: nothing can be said any more.
    Torn,
    /// It waits for nothing.
    All,
}

/// Why a session ends.
pub(super) enum Over {
    /// The client is gone, or everything was said.
    Silent,
    /// This is to be said.
    Failed(Failure),
}

impl From<NotIn> for Over {
    fn from(not: NotIn) -> Self {
        match not {
            NotIn::Gone => Over::Silent,
            NotIn::Failed(failure) => Over::Failed(failure),
        }
    }
}

/// What happens while nothing is asked.
enum Event {
    /// The client says something.
    Command,
    ClientGone,
    /// The server is gone, or no longer the right one.
    Lost(Option<CutReason>),
    /// The server is to be left: it hands over, and nothing is under way.
    Drain,
}

impl Session<'_> {
    /// Serves the client until it leaves.
    pub async fn serve(&mut self) -> Over {
        loop {
            let done = match self.idle().await {
                Event::Command => self.command().await,
                Event::ClientGone => Err(Over::Silent),
                Event::Lost(reason) => {
                    self.lost(reason);
                    Ok(())
                }
                Event::Drain => {
                    self.leave().await;
                    Ok(())
                }
            };
            if let Err(over) = done {
                return over;
            }
        }
    }

    async fn idle(&mut self) -> Event {
        let (status, statements, attachment) = (self.status, &self.statements, self.attachment);
        // Looked at only when it matters: a session may have thousands of statements.
        let is_busy =
            || status & status::IN_TRANSACTION != 0 || statements.are_under_way(attachment);
        self.client.rest();
        let says = async {
            // More than one command may have come at once.
            match self.client.input().is_empty() && self.client.fill().await.is_err() {
                false => Event::Command,
                true => Event::ClientGone,
            }
        };
        let Some(link) = &mut self.link else { return says.await };
        link.server.channel.rest();
        tokio::select! {
            biased;
            event = ended(&link.ticket.cut, is_busy) => event,
            event = says => event,
            // Servers say nothing by themselves, but that it is over.
            _ = link.server.channel.fill() => Event::Lost(None),
        }
    }

    /// The server is gone.
    pub fn lost(&mut self, reason: Option<CutReason>) {
        self.left = Left::of(self);
        let counters = &self.front.shared.counters;
        count(if reason.is_some() { &counters.cut } else { &counters.server_gone });
        if self.status & status::IN_TRANSACTION != 0 {
            self.doomed = true;
            self.carried.transaction_is_over();
        }
        self.status &= !status::IN_TRANSACTION;
        self.number.is_at(None);
        self.link = None;
    }

    /// Leaves the server, in peace.
    pub async fn leave(&mut self) {
        let Some(mut link) = self.link.take() else { return };
        self.number.is_at(None);
        if self.carried.is_stale() {
            let cut = link.ticket.cut.clone();
            // What is not known then stays behind, and the client is told.
            let _ = cut.during(Box::pin(self.carried.ask(&mut link.server))).await;
        }
        link.server.quit().await;
    }

    /// Could another server go on with it?
    pub fn can_go_on(&self) -> bool {
        self.carried.stuck().is_none() && !matches!(self.who.secret, Secret::Relayed)
    }

    /// A server, as soon as there is one.
    pub async fn attach(&mut self) -> Result<(), Over> {
        if self.link.is_some() {
            return Ok(());
        }
        if let Some(stuck) = self.carried.stuck() {
            return Err(Over::Failed(not_carriable(&format!("it has {stuck}."))));
        }
        if matches!(self.who.secret, Secret::Relayed) {
            return Err(Over::Failed(not_carriable("its password passed through routing unseen.")));
        }
        let mut who = self.who.clone();
        if let Some(database) = &self.carried.database {
            who.login.database.clone_from(database);
        }
        if !self.statements.is_empty() {
            // They are prepared again unseen, perhaps with other columns, and the server would take those for known.
            who.login.capabilities &= !CACHE_METADATA;
        }
        let (carried, left) = (&mut self.carried, self.left.as_ref());
        // Boxed, as all that is rare and large: an idle session has room for whatever it may wait for.
        let link = Box::pin(find(self.front, &mut self.client, &mut who, carried, left)).await?;
        self.set_link(link);
        Ok(())
    }

    /// Waits for a moment, as the next server may be the one that has just refused. `since`: the first that did.
    pub async fn pause(&mut self, since: Instant) -> Result<(), Over> {
        let mut hold = Hold::since(&self.front.shared, since);
        let why = "the server is not in its group".to_owned();
        let waited = hold.not_yet(&self.client.stream, why);
        Ok(waited.await.map_err(|not| held_in_vain(self.front, not))?)
    }

    /// The session's server from now on.
    pub fn set_link(&mut self, link: Link) {
        self.status = link.server.status;
        self.number.is_at(Some((link.member.clone(), link.server.connection)));
        self.attachment += 1;
        (self.link, self.left) = (Some(link), None);
    }
}

/// Ends when the connection is to be left.
async fn ended(cut: &Cut, is_busy: impl Fn() -> bool) -> Event {
    poll_fn(|context| match cut.poll(context) {
        Some(reason) => Poll::Ready(Event::Lost(Some(reason))),
        None if cut.is_draining() && !is_busy() => Poll::Ready(Event::Drain),
        None => Poll::Pending,
    })
    .await
}

/// Finds a server for who came in, logs in and restores the session. Where nobody knows the password
/// yet, the client is asked. `left` is ended, if it was to the same server.
pub(super) async fn find(
    front: &Front,
    client: &mut Channel,
    who: &mut Who,
    carried: &mut Carried,
    left: Option<&Left>,
) -> Result<Link, NotIn> {
    let mut hold = Hold::new(&front.shared);
    loop {
        let socket = near::near(front, who);
        hold.prefer(socket);
        let led = hold.lead(&client.stream).await.map_err(|not| held_in_vain(front, not))?;
        let by_socket = matches!(led.address, Some(Address::Socket(_)));
        let (cut, member) = (led.ticket.cut.clone(), led.candidate.target.member.clone());
        let attempt = async {
            let asked = matches!(who.secret, Secret::Relayed).then_some(&mut *client);
            let mut link = log_in(led, front, who, asked).await?;
            if !near::stays(front, who, &mut link, socket.is_some()).await {
                link.server.quit().await;
                return Ok(None);
            }
            if let Some(left) = left {
                left.end(&mut link).await?;
            }
            let restored = carried.restore(&mut link.server).await;
            restored.map_err(|error| match error {
                AskError::Lost(error) => NoLink::from(error),
                AskError::Failed(failure) => {
                    let why = String::from_utf8_lossy(&failure.message);
                    not_carriable(&format!("the new server refuses its state ({why}).")).into()
                }
            })?;
            Ok(Some(link))
        };
        let why = match cut.during(time::timeout(LOG_IN_TIMEOUT, attempt)).await {
            Some(Ok(Ok(Some(link)))) => return Ok(link),
            // The other way, at once.
            Some(Ok(Ok(None))) => continue,
            Some(Ok(Err(NoLink::NotIn(_)))) if by_socket => {
                near::shut(front, who);
                continue;
            }
            Some(Ok(Err(NoLink::NotIn(not)))) => return Err(not),
            Some(Ok(Err(NoLink::NotYet(why)))) => Why::NoServer(why),
            Some(Ok(Err(NoLink::Full(why)))) => Why::Full(why),
            Some(Err(_)) => Why::NoServer("the server did not answer in time".into()),
            None => Why::NoServer("the server was replaced meanwhile".into()),
        };
        tracing::debug!(%member, ?why, "a session could not be led there");
        front.shared.sessions.failed(&member);
        hold.not_yet(&client.stream, why).await.map_err(|not| held_in_vain(front, not))?;
    }
}

/// Says the last words, and leaves nothing locked behind.
pub(super) async fn end(mut session: Session<'_>, over: Over) {
    if let (Over::Failed(failure), Said::Nothing | Said::Part) = (over, session.said) {
        session.client.put_packet(&failure.encode());
    }
    let last_words = session.client.unwritten();
    if let Some(link) = session.link.take() {
        link.server.quit().await;
    }
    farewell::say(&mut session.client.stream, &last_words).await;
    session.end_left().await;
}
