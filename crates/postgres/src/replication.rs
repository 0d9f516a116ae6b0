//! Replication to standbys and archivers: the protocol, slots, timelines and the WAL.

pub(crate) mod archiver;
pub(crate) mod fence;
pub(crate) mod logical;
pub(crate) mod page_header;
pub(crate) mod protocol;
pub(crate) mod records;
pub(crate) mod replay;
pub(crate) mod retained;
pub(crate) mod sender_timeout;
pub(crate) mod slot_copy;
pub(crate) mod slots;
pub(crate) mod summaries;
mod suspension;
pub(crate) mod timeline;
pub(crate) mod tls;
pub(crate) mod wal;
pub(crate) mod wal_end;
pub(crate) mod wal_sample;
