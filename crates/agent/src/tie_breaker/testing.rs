//! Tests the tie-breaker, so that an expired key shows before a failure does.

use super::TieBreaker;
use crate::state::BackupView;
use anyhow::{Result, ensure};
use sempre_decide::LeaderView;
use sempre_member::clock;
use sempre_model::{ClusterState, tie_breaker::Pairing};
use std::time::Duration;
use tokio::time::sleep;

/// The members take turns, so that the cluster makes one routine request in this time, ms.
const ROUTINE_MS: u64 = 3_600_000;
/// One routine request in this many writes an object. The others read one.
const WRITE_EVERY: u64 = 12;
/// The interval while this member's requests fail, ms.
const FAILING_MS: u64 = 5_000;
/// The interval while only other requests to the repository fail, ms.
const DOUBT_MS: u64 = 30_000;
const TICK: Duration = Duration::from_millis(250);

/// Whether an archiver or another member has trouble with the repository.
fn is_in_doubt(view: &LeaderView) -> bool {
    let name = view.record.tie_breaker.repository().unwrap_or_default();
    let late_ms = view.record.policy.archive_flush_interval_ms + FAILING_MS;
    view.record.members.keys().filter_map(|member| view.observation(member)).any(|seen| {
        seen.archives.get(name).is_some_and(|archive| archive.behind_ms > late_ms)
            || seen.notes.iter().any(|note| note.contains(&BackupView::failure_text(name)))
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
            let intervals = [(fails, FAILING_MS), (is_in_doubt, DOUBT_MS), (is_alone, ROUTINE_MS)];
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
            claims.expect_anchor().await?;
            // A directory would not even try to write an object that exists.
            let name = format!("test-{:016x}", rand::random::<u64>());
            claims.create(&name, node).await?;
            let is_replaced = claims.create(&name, 0).await;
            claims.discard(&name).await;
            ensure!(
                !is_replaced?,
                "the store ignores the condition of a write, so both members could win"
            );
            claims.create(&format!("{number}-seen"), node).await?;
            let is_outdated = claims.has_later_pairing(number).await?
                && self.snapshot().standing.voters.iter().eq([&node])
                && self.consensus.record().borrow().tie_breaker.number == number;
            ensure!(
                !is_outdated,
                "another machine has continued this cluster, so this member's data may be outdated"
            );
            Ok(())
        }
        .await;
        self.note_result(tested.as_ref().copied());
        tested.map_err(|error| error.to_string())
    }

    /// Makes exactly one request.
    async fn routine_test(&self, state: &ClusterState, count: u64) -> Result<()> {
        let (claims, node) = (self.claims(state)?, self.consensus.node());
        match count.is_multiple_of(WRITE_EVERY) {
            true => claims
                .create(&format!("test-{node}-{}", clock::now_unix_ms()), node)
                .await
                .map(drop),
            false => claims.expect_anchor().await,
        }
    }
}
