//! Finds and describes a backup of any source, for `sempre backup show` and `sempre backup forget`.

use crate::terminal::fail::Fail;
use sempre_api::{
    backup::{ListedBackup, ListedImageBackup, ListedSnapshot, Listing},
    units::{show_bytes, show_ms, show_time},
};

/// A backup in a listing.
#[derive(Clone, Copy, serde::Serialize)]
#[serde(untagged)]
pub enum Listed<'a> {
    Database(&'a ListedBackup),
    Files(&'a ListedSnapshot),
    Image(&'a ListedImageBackup),
}

/// The backup whose ID begins with `wanted`. A snapshot is found only if no other backup matches,
/// because its ID may begin like a date. `latest` is the newest backup of the database.
pub fn find<'a>(listings: &'a [Listing], wanted: &str) -> Result<(&'a Listing, Listed<'a>), Fail> {
    let (mut backups, mut snapshots) = (Vec::new(), Vec::new());
    for place in listings {
        let latest = place.backups.last().filter(|_| wanted == "latest").map(Listed::Database);
        let all = place.backups.iter().map(Listed::Database);
        let all = all.chain(place.images.iter().map(Listed::Image));
        let matches = |it: &Listed| it.id().starts_with(wanted);
        backups.extend(all.filter(matches).chain(latest).map(|it| (place, it)));
        snapshots
            .extend(place.files.iter().map(Listed::Files).filter(matches).map(|it| (place, it)));
    }
    let ambiguous = |why: &str, advice: &str| {
        let next = format!("{advice}; `sempre backup list` shows them.");
        Err(Fail::usage(format!("`{wanted}` is ambiguous"), why, next))
    };
    match (&backups[..], &snapshots[..]) {
        ([found], _) | ([], [found]) => Ok(*found),
        ([], []) => Err(Fail::usage(
            format!("there is no backup `{wanted}`"),
            "no backup ID has this prefix",
            "`sempre backup list` shows them.",
        )),
        ([], _) => ambiguous("it matches several snapshots", "Give more digits"),
        _ => ambiguous("it matches several backups", "Give the full ID, or --repository"),
    }
}

impl<'a> Listed<'a> {
    pub fn id(self) -> &'a str {
        match self {
            Self::Database(backup) => &backup.id,
            Self::Files(snapshot) => &snapshot.id,
            Self::Image(backup) => &backup.id,
        }
    }

    /// What can no longer be restored without it.
    pub fn loss(self, place: &Listing) -> String {
        match self {
            Self::Database(backup) => match &place.backups[..] {
                [_] => "it is the only backup, so nothing can be restored afterwards".to_owned(),
                [first, next, ..] if first.id == backup.id => format!(
                    "points in time from {} to {} can no longer be restored",
                    show_time(first.ended_unix_ms),
                    show_time(next.ended_unix_ms)
                ),
                _ => "its period can still be restored from the previous backup, with more of the log to replay".to_owned(),
            },
            Self::Files(snapshot) => {
                let (paths, at) = (snapshot.paths.join(", "), show_time(snapshot.at_unix_ms));
                match place.files.iter().filter(|other| other.files == snapshot.files).count() {
                    1 => format!("it is the only snapshot of {paths}, which cannot be restored afterwards"),
                    _ => format!("{paths} can no longer be restored as of {at}"),
                }
            }
            Self::Image(backup) => {
                let (image, at) = (&backup.image, show_time(backup.at_unix_ms));
                match place.images.iter().filter(|other| other.image == *image).count() {
                    1 => format!("it is the only backup of image {image}, which cannot be restored afterwards"),
                    _ => format!("image {image} can no longer be restored as it was at {at}"),
                }
            }
        }
    }

    /// Its details, one on each line.
    pub fn describe(self, place: &Listing) -> String {
        let (noun, details, held, until, alarms, accepted, notes) = match self {
            Self::Database(it) => {
                let (details, until) = (of_database(place, it), it.protected_until_unix_ms);
                ("backup", details, it.held, until, &it.alarms, it.accepted, &it.notes[..])
            }
            Self::Files(it) => {
                ("snapshot", of_files(it), it.held, None, &it.alarms, it.accepted, &it.notes[..])
            }
            Self::Image(it) => {
                let until = it.protected_until_unix_ms;
                ("backup", of_image(it), it.held, until, &it.alarms, it.accepted, &[][..])
            }
        };
        let repository = format!("{} ({})", place.repository, place.place);
        let mut lines = vec![(noun, self.id().to_owned()), ("repository", repository)];
        lines.extend(details);
        lines.push(("held", if held { "yes" } else { "no" }.to_owned()));
        lines.extend(until.map(|until| match until {
            0 => ("protected", "no: an object that it needs has no retention".to_owned()),
            until => ("protected", format!("until {}", show_time(until))),
        }));
        let accepted = if accepted { " (accepted)" } else { "" };
        lines.extend(alarms.iter().map(|words| ("alarm", format!("{words}{accepted}"))));
        lines.extend(notes.iter().map(|note| ("note", note.clone())));
        lines.iter().map(|(label, value)| format!("{label:<14} {value}\n")).collect()
    }
}

type Details = Vec<(&'static str, String)>;

fn of_database(place: &Listing, backup: &ListedBackup) -> Details {
    let ratio = backup.stored_bytes as f64 / backup.new_bytes.max(1) as f64;
    let how = match &backup.compared_because {
        None if backup.unread_bytes > 0 => {
            format!(", {} unchanged by WAL summaries", show_bytes(backup.unread_bytes))
        }
        None => String::new(),
        Some(why) => format!(", without WAL summaries: {why}"),
    };
    let read = format!("{}{how}", show_bytes(backup.read_bytes));
    vec![
        ("member", backup.member.to_string()),
        ("parent", backup.parent.clone().unwrap_or_else(|| "none".into())),
        ("began", show_time(backup.began_unix_ms)),
        (
            "complete",
            format!("{}, after {}", show_time(backup.ended_unix_ms), show_ms(backup.took_ms)),
        ),
        ("timeline", backup.timeline.to_string()),
        match &backup.position {
            Some(position) => ("position", position.clone()),
            None if !place.engine.default_topology().has_log() => ("log", "not archived".into()),
            None => (
                "WAL",
                format!("{} to {}, archived up to {}", backup.start, backup.stop, backup.reach),
            ),
        },
        ("size", show_bytes(backup.bytes)),
        ("read", read),
        ("new", show_bytes(backup.new_bytes)),
        (
            "stored",
            format!("{} ({:.0} % of the new data)", show_bytes(backup.stored_bytes), ratio * 100.0),
        ),
        ("rewritten", show_bytes(backup.rewritten_bytes)),
        ("incompressible", show_bytes(backup.noise_bytes)),
        ("pages", format!("{} verified", backup.checked_pages)),
    ]
}

fn of_files(snapshot: &ListedSnapshot) -> Details {
    vec![
        ("file set", snapshot.files.as_deref().unwrap_or("(external)").to_owned()),
        ("paths", format!("{} on {}", snapshot.paths.join(", "), snapshot.member)),
        ("began", show_time(snapshot.at_unix_ms)),
        ("duration", show_ms(snapshot.took_ms)),
        ("size", format!("{} in {} files", show_bytes(snapshot.bytes), snapshot.entries)),
        ("stored", show_bytes(snapshot.stored_bytes)),
    ]
}

fn of_image(backup: &ListedImageBackup) -> Details {
    vec![
        ("image", format!("{} ({} on {})", backup.image, backup.path, backup.member)),
        ("parent", backup.parent.as_deref().unwrap_or("none").to_owned()),
        ("began", show_time(backup.at_unix_ms)),
        ("duration", show_ms(backup.took_ms)),
        ("size", show_bytes(backup.bytes)),
        ("not zero", show_bytes(backup.data_bytes)),
        ("read", show_bytes(backup.read_bytes)),
        ("new", show_bytes(backup.new_bytes)),
        ("stored", show_bytes(backup.stored_bytes)),
    ]
}
