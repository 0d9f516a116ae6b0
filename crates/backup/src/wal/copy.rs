//! Copies the archived log, one timeline after the other.
//!
//! Segments are sent concurrently. Listings omit them until a marker confirms their batch, so an
//! interrupted copy shows no gap.

use super::{
    WalList,
    names::{self, HISTORIES, OPEN_WAL, SegmentName, WAL},
};
use crate::{
    Error, Repository, Result,
    copy::Transfer,
    seal::{Compressor, Kind, Sealer},
};
use sempre_model::Timeline;
use std::collections::BTreeSet;

/// A batch is smaller than the end that each listing has.
const BATCH: usize = super::search::LAST_SEGMENTS as usize - 4;

fn segment_of(key: &str, root: &str) -> Option<SegmentName> {
    names::parse_key(key, root).map(|(timeline, number, _)| SegmentName { timeline, number })
}

impl Repository {
    /// Removes the markers of a copy, before a cluster archives its log to it.
    pub async fn end_copying(&self) -> Result<()> {
        for listed in self.store.list(HISTORIES).await? {
            if names::copied_of(&listed.key).is_some() {
                self.store.delete(&listed.key).await?;
            }
        }
        self.store.barrier().await
    }
}

impl Transfer {
    /// Copies the segments whose number `is_wanted`.
    pub async fn log(&self, segment_bytes: u64, is_wanted: impl Fn(u64) -> bool) -> Result<()> {
        let (list, known) = tokio::try_join!(self.source.list_wal(), self.target.list_histories())?;
        // The transfer's own listing may lack the newest segments of `list`.
        let stored = self.source.wal_keys(0).await?.complete;
        let histories = self.source.check(Kind::History);
        for key in self
            .target_keys(HISTORIES)
            .iter()
            .filter(|key| self.options.reads_target && names::copied_of(key).is_some())
        {
            if histories(key, &self.target.store.get(key).await?).is_err() {
                self.target.store.delete(key).await?;
                self.target.put(Kind::History, key, &"").await?;
            }
        }
        let open = list.open.iter().map(|it| &it.timeline);
        for &timeline in BTreeSet::from_iter(list.whole.keys().chain(&list.histories).chain(open)) {
            let markers = [
                list.detached.contains(&timeline).then(|| names::detached(timeline)),
                list.histories.contains(&timeline).then(|| names::history(timeline)),
            ];
            for key in markers {
                self.send_remaining(Vec::from_iter(key), &histories).await?;
            }
            let mut end = known.copied.get(&timeline).copied();
            self.confirm(timeline, &mut end, (0, 0)).await?;
            let segments = Vec::from_iter(stored.iter().filter_map(|it| {
                let segment = segment_of(&it.key, WAL)
                    .filter(|it| it.timeline == timeline && is_wanted(it.number))?;
                Some((
                    it.key.clone(),
                    (segment.number + 1, *list.whole.get(&timeline)?.get(&segment.number)?),
                ))
            }));
            for batch in segments.chunks(BATCH) {
                self.send_remaining(
                    batch.iter().map(|(key, _)| key.clone()).collect(),
                    &self.source.check(Kind::Wal),
                )
                .await?;
                let last = batch.iter().rfind(|(key, _)| !self.target_keys(key).is_empty());
                self.confirm(timeline, &mut end, last.map_or((0, 0), |(_, end)| *end)).await?;
            }
            for segment in
                list.open.iter().filter(|it| it.timeline == timeline && is_wanted(it.number))
            {
                match self.partial(*segment, segment_bytes).await {
                    Err(error) if error.is_damage() => self.problem(error),
                    sent => {
                        sent?;
                        let appended = list.appended_unix_ms.get(&timeline).copied().unwrap_or(0);
                        self.confirm(timeline, &mut end, (0, appended)).await?;
                    }
                }
            }
        }
        let resumed =
            list.resumed.map(|(generation, timeline)| names::resumed(generation, timeline));
        let trimmed =
            self.lacks_trimmed_log(&list, segment_bytes).then(|| names::trimmed(list.trimmed));
        self.send_remaining(resumed.into_iter().chain(trimmed).collect(), &histories).await?;
        if self.options.is_repair { Ok(()) } else { self.remove_superseded().await }
    }

    /// Advances the marker of a timeline.
    async fn confirm(
        &self,
        timeline: Timeline,
        end: &mut Option<(u64, u64)>,
        new: (u64, u64),
    ) -> Result<()> {
        let new = end.map_or(new, |old| (old.0.max(new.0), old.1.max(new.1)));
        if end.replace(new) != Some(new) && !self.options.is_repair {
            self.target.put(Kind::History, &names::copied(timeline, new), &"").await?;
            self.target.store.barrier().await?;
        }
        Ok(())
    }

    /// Stores the end of an incomplete segment that the target lacks.
    async fn partial(&self, segment: SegmentName, segment_bytes: u64) -> Result<()> {
        if self.options.reads_target {
            for name in self.target.partials_of(segment).await? {
                if self.target.read_partial(&name).await.is_err_and(|it| it.is_damage()) {
                    self.target.store.delete_appended(&name).await?;
                }
            }
        }
        let start = segment.start(segment_bytes);
        let from = self.target.segment_end(segment, segment_bytes).await?.unwrap_or(start);
        if self.source.segment_end(segment, segment_bytes).await? <= Some(from) {
            return Ok(());
        }
        let Some(fetched) =
            self.source.fetch_segment(segment, segment_bytes).await?.filter(|it| it.end > from)
        else {
            return Ok(());
        };
        let new = &fetched.content[(from.0 - start.0) as usize..(fetched.end.0 - start.0) as usize];
        let name = names::partial(segment, from, rand::random());
        let mut sealer = Sealer::new(&self.target.keys, Kind::OpenWal, &name);
        sealer.push(&[&from.0.to_le_bytes(), new].concat(), &mut Compressor::new(1));
        self.pace(sealer.bytes() as u64).await;
        self.target.store.append_new(&name).await?.append(sealer.finish()).await
    }

    /// Whether the target has a gap where the source's retention has removed the log.
    fn lacks_trimmed_log(&self, source: &WalList, segment_bytes: u64) -> bool {
        let numbers = BTreeSet::from_iter(
            self.target_keys(WAL).iter().filter_map(|key| Some(segment_of(key, WAL)?.number)),
        );
        numbers.iter().any(|number| {
            number + 1 < source.trimmed.0 / segment_bytes && !numbers.contains(&(number + 1))
        })
    }

    /// Removes earlier markers, and the partial objects of complete segments.
    async fn remove_superseded(&self) -> Result<()> {
        let newest = self.target.list_histories().await?.copied;
        let mut markers = self.target.store.list(HISTORIES).await?;
        markers.retain(|it| {
            names::copied_of(&it.key)
                .is_some_and(|(timeline, end)| Some(&end) < newest.get(&timeline))
        });
        self.target.delete_many(&markers).await?;
        let is_complete = |it: SegmentName| {
            newest.get(&it.timeline).is_some_and(|end| it.number < end.0)
                && !self.target_keys(&names::whole(it)).is_empty()
        };
        for key in self.target_keys(OPEN_WAL) {
            if segment_of(&key, OPEN_WAL).is_some_and(is_complete) {
                match self.target.store.delete_appended(&key).await {
                    Err(Error::TooEarly { .. }) => break,
                    deleted => deleted?,
                }
            }
        }
        Ok(())
    }
}
