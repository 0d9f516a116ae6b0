//! A warm connection becomes the session's own.

use super::{ADOPT_WITHIN, Made, Turn, Warm, is_for_later};
use crate::{
    Role,
    hold::{Hold, NotLed},
    proxy::{
        carry::Ahead,
        link::Link,
        pool::{Place, goodbye, is_silent},
        session::Session,
        share::write_name,
        talk::Talk,
    },
    stats::count,
};
use sempre_wire::pg::{Side, write};
use tokio::time;

impl Session<'_> {
    /// Its own warm connection, if there is one and its time has come.
    pub(in crate::proxy) fn take_warm(&mut self) -> Option<Made> {
        // Who shares connections gets another one for each transaction, also while it is warmed up.
        if is_for_later(&self.proxy.shared.table.borrow()) {
            return None;
        }
        match self.warm.take().map(|warm| *warm) {
            Some(Warm::Made(made)) => Some(*made),
            // Not begun, or not done in all that time.
            Some(Warm::Making(_)) | None => None,
        }
    }

    /// Waits until the warm connection leads to the primary, and brings it to the session's state.
    /// None: it is of no use, a new one is needed.
    pub(in crate::proxy) async fn adopt(
        &mut self,
        hold: &mut Hold<'_>,
        made: Made,
        place: &mut Option<Place>,
    ) -> Result<Option<Link>, NotLed> {
        let link = &made.link;
        let led = hold.lead_warm(&self.client, &link.ticket, &link.member, link.born).await?;
        if led.is_some()
            && let Some(place) = place
            && !place.turn.as_ref().is_some_and(Turn::lasts)
        {
            place.turn = match place.turn.take() {
                Some(turn) => turn.renewed(),
                None => self.take_turn().await,
            };
            // Another one has been used already: its own is kept for later.
            if place.turn.is_some()
                && let Some(link) = self.proxy.pools.take(&self.pool)
                && let Some(link) = self.make_own(link).await
            {
                made.link.ticket.waits();
                self.warm = Some(Box::new(Warm::Made(Box::new(made))));
                return Ok(Some(link));
            }
        }
        let Made { mut link, ahead, .. } = made;
        let fits = link.epoch == self.pool.pool.epoch() && is_silent(&mut link);
        let Some(candidate) = led.filter(|_| fits) else {
            goodbye(link);
            return Ok(None);
        };
        (link.role, link.generation) = (Role::Primary, candidate.generation);
        let cut = link.ticket.cut.clone();
        let catching_up = async {
            let whole = !self.lends();
            let same = match whole {
                true => ahead.is_of(&self.carried, self.begun.user()),
                false => ahead.is_nothing(),
            };
            if !same {
                discard(&mut link).await?;
                self.restore(&mut link).await.ok()?;
            } else {
                self.make_up(&mut link, &ahead, whole).await?;
            }
            // What it says itself is the last word: it takes writes.
            (link.parameter(b"in_hot_standby") == Some(b"off")).then_some(())
        };
        let adopted = cut.during(time::timeout(ADOPT_WITHIN, catching_up)).await;
        if !matches!(adopted, Some(Ok(Some(())))) {
            tracing::debug!("a warm connection is of no use");
            goodbye(link);
            return Ok(None);
        }
        self.tell_parameters(&link);
        count(&self.proxy.shared.counters.warm_used);
        Ok(Some(link))
    }

    /// What could not be restored before, or is new, in one exchange.
    async fn make_up(&mut self, link: &mut Link, ahead: &Ahead, whole: bool) -> Option<()> {
        let mut out = Vec::new();
        let mut cycles = 0;
        let name = self.parameter(b"application_name").unwrap_or_default().to_vec();
        if link.parameter(b"application_name").unwrap_or_default() != name {
            write_name(&mut out, &name);
            write::sync(&mut out);
            cycles += 1;
        }
        let mut needed = cycles;
        if whole {
            let statements = (!self.renames()).then(|| self.tracker.statements());
            let written = self.carried.write_rest(ahead, statements, &mut out);
            needed += written.needed;
            cycles += written.needed + written.more;
        }
        if cycles == 0 {
            // Its answer says whether it is still in recovery.
            write::sync(&mut out);
            cycles = 1;
        }
        let mut talk = Talk::new(&mut link.stream, Side::Backend, std::mem::take(&mut link.kept));
        let answers = talk.ask(&out, cycles).await.ok()?;
        link.kept = talk.rest();
        for (name, value) in answers.parameters {
            link.reported(&name, &value);
        }
        self.to_client.extend_from_slice(&answers.notifications);
        (!answers.errors.iter().any(|(cycle, ..)| *cycle < needed)).then_some(())
    }
}

/// The session is not what it was when the connection was made: it begins from nothing.
async fn discard(link: &mut Link) -> Option<()> {
    let mut out = Vec::new();
    write::query(&mut out, b"DISCARD ALL");
    let mut talk = Talk::new(&mut link.stream, Side::Backend, std::mem::take(&mut link.kept));
    let answers = talk.ask(&out, 1).await.ok()?;
    link.kept = talk.rest();
    for (name, value) in answers.parameters {
        link.reported(&name, &value);
    }
    link.forget_statements();
    answers.errors.is_empty().then_some(())
}
