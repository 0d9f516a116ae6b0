//! Finds and describes the backups of images for `sempre backup show` and `sempre backup forget`.

use crate::{connect::GlobalOptions, fail::Fail, show};
use sempre_api::{
    backup::{ListedImageBackup, Listing},
    units::{show_bytes, show_ms, show_time},
};

/// The backup of an image whose ID begins with `wanted`, if there is one.
pub fn find<'a>(
    listings: &'a [Listing],
    wanted: &str,
) -> Result<Option<(&'a Listing, &'a ListedImageBackup)>, Fail> {
    let all = listings.iter().flat_map(|place| place.images.iter().map(move |one| (place, one)));
    let mut fitting = all.filter(|(_, backup)| backup.id.starts_with(wanted));
    let Some(found) = fitting.next() else { return Ok(None) };
    let mut of_database = listings.iter().flat_map(|place| &place.backups);
    if fitting.next().is_some() || of_database.any(|backup| backup.id.starts_with(wanted)) {
        let next = "Give the full ID; `sempre backup list` shows them.";
        return Err(Fail::usage(
            format!("`{wanted}` is ambiguous"),
            "it matches several backups",
            next,
        ));
    }
    Ok(Some(found))
}

/// What can no longer be restored without a backup.
pub fn loss(place: &Listing, backup: &ListedImageBackup) -> String {
    let (image, at) = (&backup.image, show_time(backup.at_unix_ms));
    match place.images.iter().filter(|other| other.image == *image).count() {
        1 => format!("it is the only backup of image {image}, which cannot be restored afterwards"),
        _ => format!("image {image} can no longer be restored as it was at {at}"),
    }
}

/// Prints the details of a backup.
pub fn show(global: &GlobalOptions, place: &Listing, backup: &ListedImageBackup) {
    if global.json {
        return show::print_json(backup);
    }
    let mut lines = vec![
        ("backup", backup.id.clone()),
        ("repository", format!("{} ({})", place.repository, place.place)),
        ("image", format!("{} ({} on {})", backup.image, backup.path, backup.member)),
        ("parent", backup.parent.as_deref().unwrap_or("none").to_owned()),
        ("began", show_time(backup.at_unix_ms)),
        ("duration", show_ms(backup.took_ms)),
        ("size", show_bytes(backup.bytes)),
        ("not zero", show_bytes(backup.data_bytes)),
        ("read", show_bytes(backup.read_bytes)),
        ("new", show_bytes(backup.new_bytes)),
        ("stored", show_bytes(backup.stored_bytes)),
        ("held", if backup.held { "yes" } else { "no" }.to_owned()),
    ];
    lines.extend(backup.protected_until_unix_ms.map(crate::backup::protection));
    let accepted = if backup.accepted { " (accepted)" } else { "" };
    lines.extend(backup.alarms.iter().map(|words| ("alarm", format!("{words}{accepted}"))));
    lines.iter().for_each(|(label, value)| show::print(&format!("{label:<14} {value}\n")));
}
