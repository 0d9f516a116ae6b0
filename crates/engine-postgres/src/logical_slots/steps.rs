//! Copies logical slots when a standby starts, and checks the copies at a promotion. This applies
//! before PostgreSQL 17. The parent module maintains the copies in between.

use super::{SERVER_COPIES_FROM, SLOTS_ON_STANDBYS_FROM, SlotNote, SlotNotes, is_logical};
use crate::{PostgresJob, PostgresServer};
use anyhow::{Context, Result};
use sempre_model::{MemberId, Phase, command::Change};
use sempre_postgres::Session;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::timeout;

/// The longest time that the start of a standby waits for slots to be copied.
const COPY_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest time that a promotion, for which clients wait, spends on dropping copies.
const DROP_TIMEOUT: Duration = Duration::from_secs(1);

impl PostgresServer {
    /// Reads the state of the logical slots.
    pub(crate) fn slot_notes(&self) -> SlotNotes {
        SlotNotes::read(&self.dir)
    }

    /// Stores the state of the logical slots, if it has changed.
    pub(crate) fn store_slot_notes(&self, notes: SlotNotes) -> Result<()> {
        if self.slot_notes().slots != notes.slots {
            notes.write(&self.dir)?;
        }
        Ok(())
    }
}

impl PostgresJob {
    /// Connects to another member's server.
    pub(crate) async fn remote(&self, member: &MemberId) -> Result<Session> {
        let cluster = self.record.cluster.as_ref().context("the cluster is not initialized")?;
        let upstream = self.upstream(member)?;
        Ok(self.instance().remote_session(&upstream, &cluster.secrets.admin).await?)
    }

    /// Copies the primary's logical slots that this standby lacks, before it starts. A failure does
    /// not prevent the start.
    pub(crate) async fn copy_logical_slots(&self, upstream: Option<&MemberId>) {
        if self.instance().installation.major >= SERVER_COPIES_FROM
            || self.record.is_delayed(&self.instance().me)
        {
            return;
        }
        let copied = timeout(COPY_TIMEOUT, self.copy_missing_slots(upstream)).await;
        if let Err(error) = copied.unwrap_or_else(|late| Err(late.into())) {
            tracing::warn!(
                error = format!("{error:#}"),
                "could not copy the primary's logical slots"
            );
        }
    }

    async fn copy_missing_slots(&self, upstream: Option<&MemberId>) -> Result<()> {
        let instance = self.instance();
        let present = instance.installed_logical_slots()?;
        if !is_logical(&self.record) {
            // The server would not start with them.
            for name in present {
                tracing::warn!(
                    slot = name,
                    "removing a logical slot, because wal_level is not logical"
                );
                instance.remove_logical_slot(&name)?;
            }
            return Ok(());
        }
        let primary = upstream.filter(|u| self.record.primary.as_ref() == Some(*u));
        let (Some(primary), Phase::Serving, true) =
            (primary, &self.record.phase, self.record.policy.logical_slots)
        else {
            return Ok(());
        };
        let session = self.remote(primary).await?;
        let mut notes = self.server.slot_notes();
        for slot in session.logical_slots().await? {
            if slot.lost || present.contains(&slot.name) {
                continue;
            }
            let copied = session.copy_logical_slot(&slot.name).await;
            let note = match copied.and_then(|copy| instance.install_logical_slot(&copy)) {
                Ok(()) => {
                    tracing::info!(slot = slot.name, "copied a logical slot from the primary");
                    SlotNote::unusable("its copy is new and not yet confirmed")
                }
                Err(error) => {
                    tracing::warn!(slot = slot.name, %error, "could not copy a logical slot");
                    SlotNote::unusable(error.to_string())
                }
            };
            notes.slots.insert(slot.name, note);
        }
        self.server.store_slot_notes(notes)
    }

    /// Drops the copies that are not known to be consistent, because a consumer could miss changes
    /// or fail. It runs after a promotion, before clients are accepted. Returns the events to
    /// report.
    pub(crate) async fn check_promoted_slots(&self, session: &Session) -> Vec<Change> {
        let major = self.instance().installation.major;
        if major >= SERVER_COPIES_FROM {
            return Vec::new();
        }
        let notes = self.server.slot_notes();
        if notes.slots.is_empty() && !is_logical(&self.record) {
            return Vec::new();
        }
        let mut gone = BTreeMap::new();
        let dropped = timeout(DROP_TIMEOUT, self.drop_unusable_slots(session, &notes, &mut gone));
        if let Err(error) = dropped.await.unwrap_or_else(|late| Err(late.into())) {
            tracing::error!(
                error = format!("{error:#}"),
                "could not drop all copies of logical slots that may be inconsistent"
            );
        }
        let me = &self.instance().me;
        let events = gone.into_iter().map(|(name, why)| {
            let text = format!(
                "logical slot `{name}` was not preserved on {me}: {why}. Its consumer needs a new slot and a new copy of the data"
            );
            tracing::error!("{text}");
            Change::Note { rule: "logical-slots".into(), text }
        });
        events.collect()
    }

    async fn drop_unusable_slots(
        &self,
        session: &Session,
        notes: &SlotNotes,
        gone: &mut BTreeMap<String, String>,
    ) -> Result<()> {
        let served = self.record.history.last().map(|entry| entry.generation);
        let slots = session.logical_slots().await?;
        let here = |name: &String| slots.iter().any(|s| s.name == *name);
        for (name, note) in notes.slots.iter().filter(|(name, _)| !here(name)) {
            let why = match note.why_not.as_str() {
                "" => "its copy was lost when the data directory was replaced",
                known => known,
            };
            gone.insert(name.clone(), why.to_owned());
        }
        for slot in &slots {
            let why = match notes.slots.get(&slot.name) {
                Some(note) if served.is_some() && note.usable_after == served && !slot.lost => {
                    tracing::info!(
                        slot = slot.name,
                        "preserved a logical slot after the promotion"
                    );
                    continue;
                }
                Some(note) if note.why_not.is_empty() => "its copy was not yet confirmed".into(),
                Some(note) => note.why_not.clone(),
                // A user created this slot on the standby.
                None if self.instance().installation.major >= SLOTS_ON_STANDBYS_FROM => continue,
                None => "the state of its copy is unknown".into(),
            };
            gone.insert(slot.name.clone(), why);
            // The synchronizer may still be advancing the slot.
            while !session.drop_logical_slot(&slot.name).await? {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
        Ok(())
    }
}
