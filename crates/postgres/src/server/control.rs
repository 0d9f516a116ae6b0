//! The content of a data directory's control file (`pg_control`).

mod file;

pub(crate) use file::with_system_identifier;

use crate::{Error, Instance, Result, command};
use sempre_model::ids::{Lsn, Timeline};
use std::{collections::BTreeMap, str::FromStr};

/// The database cluster state in the control file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ControlState {
    /// The server has never run.
    StartingUp,
    /// Shut down cleanly as a primary.
    ShutDown,
    /// Shut down cleanly as a standby.
    ShutDownInRecovery,
    /// A shutdown was in progress.
    ShuttingDown,
    /// Crash recovery was in progress.
    InCrashRecovery,
    /// Running or crashed as a standby.
    InArchiveRecovery,
    /// Running or crashed as a primary.
    InProduction,
}

/// The states in the order of their numbers, with the names that `pg_controldata` prints.
const STATES: [(ControlState, &str); 7] = [
    (ControlState::StartingUp, "starting up"),
    (ControlState::ShutDown, "shut down"),
    (ControlState::ShutDownInRecovery, "shut down in recovery"),
    (ControlState::ShuttingDown, "shutting down"),
    (ControlState::InCrashRecovery, "in crash recovery"),
    (ControlState::InArchiveRecovery, "in archive recovery"),
    (ControlState::InProduction, "in production"),
];

impl ControlState {
    /// Whether the server was shut down cleanly.
    pub fn is_clean(&self) -> bool {
        matches!(self, ControlState::ShutDown | ControlState::ShutDownInRecovery)
    }

    /// Whether the server was a standby.
    pub fn is_standby(&self) -> bool {
        matches!(self, ControlState::ShutDownInRecovery | ControlState::InArchiveRecovery)
    }
}

/// The content of a control file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControlData {
    /// The database system identifier.
    pub system_identifier: u64,
    /// Whether the server is running, and how it stopped.
    pub state: ControlState,
    /// The timeline of the latest checkpoint.
    pub timeline: Timeline,
    /// The latest checkpoint (restartpoint on a standby).
    pub checkpoint_lsn: Lsn,
    /// The position at which recovery would start.
    pub redo_lsn: Lsn,
    /// The position that a standby must replay to become consistent, or 0.
    pub min_recovery_lsn: Lsn,
    /// The timeline of that position, or 0.
    pub min_recovery_timeline: Timeline,
    /// Whether data checksums are enabled.
    pub data_checksums: bool,
    /// The size of a data page.
    pub page_bytes: u64,
    /// The number of pages per segment of a large relation.
    pub segment_pages: u64,
    /// Whether hint bit changes write full pages to WAL. `pg_rewind` needs this or checksums.
    pub wal_log_hints: bool,
    /// The size of a WAL segment.
    pub wal_segment_bytes: u64,
    /// The size of a WAL page.
    pub wal_block_bytes: u64,
    /// The primary's values of the parameters that must not be lower on a standby.
    pub floors: BTreeMap<&'static str, u64>,
}

/// The `pg_controldata` label and the name of each parameter that must not be lower on a standby
/// than on its primary, in file order.
pub(crate) const FLOORS: [(&str, &str); 5] = [
    ("max_connections setting", "max_connections"),
    ("max_worker_processes setting", "max_worker_processes"),
    ("max_wal_senders setting", "max_wal_senders"),
    ("max_prepared_xacts setting", "max_prepared_transactions"),
    ("max_locks_per_xact setting", "max_locks_per_transaction"),
];

impl FromStr for ControlData {
    type Err = Error;
    fn from_str(text: &str) -> Result<Self> {
        let lines: BTreeMap<&str, &str> = text
            .lines()
            .filter_map(|line| line.split_once(':'))
            .map(|(label, value)| (label.trim(), value.trim()))
            .collect();
        let bad = |why: String| Error::format("the output of pg_controldata", why);
        let field = |label: &str| {
            lines.get(label).copied().ok_or_else(|| bad(format!("there is no line `{label}`")))
        };
        let number = |label: &str| -> Result<u64> {
            field(label)?.parse().map_err(|_| bad(format!("`{label}` is not a number")))
        };
        let lsn = |label: &str| -> Result<Lsn> {
            field(label)?.parse().map_err(|e| bad(format!("`{label}`: {e}")))
        };
        let timeline = |label: &str| -> Result<Timeline> {
            let n = number(label)?;
            u32::try_from(n).map(Timeline).map_err(|_| bad(format!("`{label}` is too large: {n}")))
        };
        let state = |text: &str| {
            let known = STATES.into_iter().find(|(_, name)| *name == text);
            known.map(|(state, _)| state).ok_or_else(|| bad(format!("unknown state `{text}`")))
        };
        let mut floors = BTreeMap::new();
        for (label, name) in FLOORS {
            floors.insert(name, number(label)?);
        }
        let sizes = |label: &str, max: u64| -> Result<u64> {
            let bytes = number(label)?;
            // Later code divides by this value and allocates buffers of this size.
            if bytes.is_power_of_two() && (1024..=max).contains(&bytes) {
                Ok(bytes)
            } else {
                Err(bad(format!("`{label}` cannot be {bytes}")))
            }
        };
        Ok(Self {
            system_identifier: number("Database system identifier")?,
            state: state(field("Database cluster state")?)?,
            timeline: timeline("Latest checkpoint's TimeLineID")?,
            checkpoint_lsn: lsn("Latest checkpoint location")?,
            redo_lsn: lsn("Latest checkpoint's REDO location")?,
            min_recovery_lsn: lsn("Minimum recovery ending location")?,
            min_recovery_timeline: timeline("Min recovery ending loc's timeline")?,
            data_checksums: number("Data page checksum version")? == 1,
            page_bytes: sizes("Database block size", 1 << 16)?,
            segment_pages: number("Blocks per segment of large relation")?,
            wal_log_hints: field("wal_log_hints setting")? == "on",
            wal_segment_bytes: sizes("Bytes per WAL segment", 1 << 30)?,
            wal_block_bytes: sizes("WAL block size", 1 << 16)?,
            floors,
        })
    }
}

impl Instance {
    /// Reads the control file, with `pg_controldata` as the fallback for unknown or damaged files.
    pub fn control_data(&self) -> Result<ControlData> {
        self.control_data_of(&self.layout.data_dir)
    }

    pub(crate) fn control_data_of(&self, data_dir: &std::path::Path) -> Result<ControlData> {
        if let Some(data) = file::read(data_dir) {
            return Ok(data);
        }
        let program = self.installation.program("pg_controldata");
        let mut command = command::command(&program);
        let output =
            sempre_fs_util::run_blocking(|| command.as_std_mut().arg("-D").arg(data_dir).output());
        let output = output.map_err(Error::io("run", &program))?;
        if !output.status.success() {
            let text = String::from_utf8_lossy(&output.stderr).into_owned();
            return Err(command::failed("pg_controldata".into(), &output.status, &text));
        }
        let text = String::from_utf8_lossy(&output.stdout);
        // For a damaged file, `pg_controldata` only warns (on standard error since version 17) and
        // still prints the values.
        let warnings = String::from_utf8_lossy(&output.stderr);
        if [&text, &warnings].iter().any(|t| t.contains("CRC checksum does not match")) {
            return Err(Error::DataDir {
                doing: "use the control file of",
                data_dir: data_dir.to_owned(),
                why: "its checksum does not match; clone the member again with `sempre reinit MEMBER`"
                    .into(),
            });
        }
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SAMPLE: &str = "\
pg_control version number:            1300
Database system identifier:           7300000000000000001
Database cluster state:               in production
pg_control last modified:             Thu 01 Jan 2026 10:00:00 AM UTC
Latest checkpoint location:           0/3000060
Latest checkpoint's REDO location:    0/3000028
Latest checkpoint's REDO WAL file:    000000010000000000000003
Latest checkpoint's TimeLineID:       1
Minimum recovery ending location:     0/0
Min recovery ending loc's timeline:   0
wal_log_hints setting:                on
max_connections setting:              100
max_worker_processes setting:         8
max_wal_senders setting:              10
max_prepared_xacts setting:           0
max_locks_per_xact setting:           64
Database block size:                  8192
Blocks per segment of large relation: 131072
WAL block size:                       8192
Bytes per WAL segment:                16777216
Data page checksum version:           1
";

    #[test]
    fn control_data_is_read() {
        let data: ControlData = SAMPLE.parse().unwrap();
        assert_eq!(data.system_identifier, 7_300_000_000_000_000_001);
        assert_eq!(data.state, ControlState::InProduction);
        assert_eq!(data.redo_lsn, Lsn(0x300_0028));
        assert!(data.data_checksums && data.wal_log_hints);
        assert_eq!(data.floors["max_prepared_transactions"], 0);
    }

    #[test]
    fn invalid_control_data_is_refused() {
        for (from, to) in [
            ("in production", "asleep"),
            ("16777216", "0"),
            ("0/3000060", "x"),
            ("WAL block size:", "WAL size:"),
        ] {
            let error = SAMPLE.replace(from, to).parse::<ControlData>().unwrap_err().to_string();
            assert!(error.contains("pg_controldata"), "{error}");
        }
    }

    proptest::proptest! {
        #[test]
        fn any_value_is_read_or_refused(line in 0..21_usize, value in "[0-9]{1,22}|\\PC{0,9}") {
            let lines = SAMPLE.lines().enumerate().map(|(at, text)| match text.split_once(':') {
                Some((label, _)) if at == line => format!("{label}: {value}\n"),
                _ => format!("{text}\n"),
            });
            if let Ok(data) = lines.collect::<String>().parse::<ControlData>() {
                let sizes = [data.page_bytes, data.wal_block_bytes, data.wal_segment_bytes];
                proptest::prop_assert!(sizes.iter().all(|bytes| *bytes >= 1024));
            }
        }
    }
}
