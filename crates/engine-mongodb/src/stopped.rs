//! Reads the end of a stopped server's oplog, and raises its term for a new history.

use crate::{Server, backup::last_entry, data_dir::Marker, private::Private};
use anyhow::{Result, ensure};
use bson::doc;
use sempre_model::{Generation, Timeline, site::LogPosition};

impl Server {
    /// Opens the data with a stand-alone server, which neither votes nor adds to the oplog.
    async fn open_stopped(&self) -> Result<Private> {
        let mut parameters = self.parameters(&self.record());
        parameters.retain(|name, _| name.starts_with("storage."));
        let settings = self.settings(&self.own_settings().await?, &parameters);
        Private::start(self, &self.dir.data(), settings).await
    }

    /// The timestamp of the last oplog entry.
    pub async fn oplog_end(&self) -> Result<LogPosition> {
        ensure!(Marker::read(&self.dir.data())?.is_some(), "the data directory is not adopted yet");
        let _private = self.private.lock().await;
        let mut server = self.open_stopped().await?;
        let last = last_entry(&mut server.connection).await;
        server.stop().await?;
        Ok(LogPosition { timeline: Timeline(0), lsn: last?.lsn })
    }

    /// Makes the next election of the set have a term above `term`.
    pub async fn raise_term(&self, term: Generation) -> Result<()> {
        let _private = self.private.lock().await;
        let mut server = self.open_stopped().await?;
        // A later vote stays.
        let vote = doc! {
            "$max": { "term": i64::try_from(term.0)? }, "$setOnInsert": { "candidateIndex": 0_i64 },
        };
        let updates = [doc! { "q": {}, "u": vote, "upsert": true }].to_vec();
        server
            .connection
            .run("local", doc! { "update": "replset.election", "updates": updates })
            .await?;
        server.stop().await
    }
}
