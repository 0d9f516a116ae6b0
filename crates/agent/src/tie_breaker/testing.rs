//! Tests the tie-breaker, so that an expired key shows before a failure does.

use super::{Claims, SEES_OBJECT, TieBreaker};
use anyhow::{Result, ensure};
use sempre_decide::LeaderView;
use sempre_member::clock;
use sempre_model::{
    ClusterState,
    backup::StoreAt,
    tie_breaker::{Pairing, Place},
};
use std::time::Duration;
use tokio::time::sleep;

/// The members take turns, so that the cluster makes one routine request in this time, ms.
const ROUTINE_MS: u64 = 3_600_000;
/// One routine request in this many creates an object, and one tries to replace an object. The others
/// read one.
const WRITE_EVERY: u64 = 12;
/// The interval while this member's requests fail, ms.
const FAILING_MS: u64 = 5_000;
/// The interval for a directory, whose requests are free and whose mount can change, ms.
const DIRECTORY_MS: u64 = 60_000;
/// The interval while only other requests to the repository fail, ms.
const DOUBT_MS: u64 = 30_000;
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const TICK: Duration = Duration::from_millis(250);

/// Whether an archiver or another member has trouble with the repository.
fn is_in_doubt(view: &LeaderView) -> bool {
    let name = view.record.tie_breaker.repository().unwrap_or_default();
    let late_ms = view.record.policy.archive_flush_interval_ms + FAILING_MS;
    view.record.members.keys().filter_map(|member| view.observation(member)).any(|seen| {
        seen.archives.get(name).is_some_and(|archive| archive.behind_ms > late_ms)
            || seen.diagnostics().archiver_errors.contains_key(name)
            || seen.member != *view.me
                && seen.tie_breaker.as_ref().is_some_and(|it| it.error.is_some())
    })
}

impl TieBreaker {
    pub(super) async fn test_when_due(&self) {
        let (mut tested, mut tested_at, mut routine_tests) = (None, 0, 0);
        loop {
            let snapshot = self.snapshot();
            let state = &snapshot.record;
            let repository = state
                .tie_breaker
                .repository()
                .and_then(|name| state.backups.repositories.get(name));
            let is_in_doubt = snapshot.with_view(is_in_doubt);
            let subject = Some((
                state.tie_breaker.number,
                repository.map(|it| it.store.clone()),
                is_in_doubt,
            ));
            let position =
                state.members.keys().position(|name| *name == snapshot.me).unwrap_or(0) as u64;
            let routine_ms =
                ROUTINE_MS * (1 + position + routine_tests * state.members.len() as u64);
            let (age_ms, fails) =
                (clock::now_ms() - tested_at, self.report.borrow().error.is_some());
            let is_alone = matches!(state.tie_breaker.pairing, Pairing::Won(_));
            let is_directory = repository.is_some_and(|it| matches!(it.store, StoreAt::Folder(_)));
            let intervals = [
                (is_directory, DIRECTORY_MS),
                (fails, FAILING_MS),
                (is_in_doubt, DOUBT_MS),
                (is_alone, ROUTINE_MS),
            ];
            if tested != subject || intervals.iter().any(|(applies, ms)| *applies && age_ms >= *ms)
            {
                // The heartbeats report the result.
                let _ = self.test().await;
                (tested, tested_at, routine_tests) = (subject, clock::now_ms(), 0);
            } else if age_ms >= routine_ms {
                routine_tests += 1;
                self.note_result(self.routine_test(state, routine_tests).await.as_ref().copied());
            }
            sleep(TICK).await;
        }
    }

    /// Tests each kind of request that a claim needs, and records the pairing in the repository.
    pub async fn test(&self) -> Result<(), String> {
        let (state, node) = (self.consensus.record().borrow().clone(), self.consensus.node());
        let tested = async {
            let (claims, number) = (self.claims(&state)?, state.tie_breaker.number);
            self.expect_undivided(&state)?;
            claims.expect_anchor().await?;
            claims.expect_conditions().await?;
            let name = format!("test-{:016x}", rand::random::<u64>());
            claims.create(&name, node).await?;
            if self.is_seen_by_other(&state, &name).await == Some(false) {
                self.divided.send_replace(state.tie_breaker.place.clone());
                // This outlasts a restart of the agent.
                claims.discard_anchor().await;
            }
            claims.discard(&name).await;
            self.expect_undivided(&state)?;
            claims.create(&format!("{number}-seen"), node).await?;
            self.expect_newest(&claims).await
        }
        .await;
        self.note_result(tested.as_ref().copied());
        tested.map_err(|error| error.to_string())
    }

    /// Fails if this member has a majority, although the repository shows a pairing that is not in its log.
    async fn expect_newest(&self, claims: &Claims) -> Result<()> {
        let newest = claims.newest_pairing().await?;
        let tail = self.consensus.log_tail().await;
        let Some(tail) =
            tail.filter(|it| claims.belong_to(&it.state) && it.state.tie_breaker.number < newest)
        else {
            return Ok(());
        };
        let is_only_voter = tail.voters.iter().flatten().eq([&self.consensus.node()]);
        self.is_superseded.send_replace(is_only_voter);
        ensure!(
            !self.snapshot().hears_majority(),
            "the repository knows a later state of the cluster; if this persists, run `sempre tie-breaker set REPOSITORY`"
        );
        Ok(())
    }

    /// Whether the other member sees an object. `None` if it cannot tell.
    async fn is_seen_by_other(&self, state: &ClusterState, name: &str) -> Option<bool> {
        let other = self.snapshot().with_view(|view| {
            state.members.keys().find(|it| *it != view.me && view.fresh(it)).cloned()
        })?;
        let body = serde_json::to_vec(&(state.tie_breaker.place.as_ref()?, name)).ok()?;
        let answer = self.peers.call(&other, SEES_OBJECT, body.into(), CALL_TIMEOUT).await.ok()?;
        serde_json::from_slice(&answer).ok()?
    }

    /// Answers [`SEES_OBJECT`].
    pub async fn sees(&self, (place, name): (Place, String)) -> Option<bool> {
        let state = self.consensus.record().borrow().clone();
        let is_valid = state.tie_breaker.place == Some(place) && !name.contains('/');
        let claims = self.claims(&state).ok().filter(|_| is_valid)?;
        claims.expect_anchor().await.ok()?;
        Some(claims.creator(&name).await.ok()?.is_some())
    }

    pub(super) fn expect_undivided(&self, state: &ClusterState) -> Result<()> {
        ensure!(
            *self.divided.borrow() != state.tie_breaker.place,
            "the other member does not see what this one writes, so they have different copies of \
             the repository; give them the same one, and run `sempre tie-breaker set REPOSITORY`"
        );
        Ok(())
    }

    /// Makes exactly one request to a store that works.
    async fn routine_test(&self, state: &ClusterState, count: u64) -> Result<()> {
        let (claims, node) = (self.claims(state)?, self.consensus.node());
        match count % WRITE_EVERY {
            0 => claims
                .create(&format!("test-{node}-{}", clock::now_unix_ms()), node)
                .await
                .map(drop),
            turn if turn == WRITE_EVERY / 2 => claims.expect_conditions().await,
            _ => claims.expect_anchor().await,
        }
    }
}
