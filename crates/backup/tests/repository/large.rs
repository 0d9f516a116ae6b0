//! Large files, which are stored in parts.

use crate::common::{Fixture, described, noise};
use anyhow::Result;
use sempre_backup::{Backup, Options, PART_BYTES, Writing, list};
use std::{
    fs::{self, File},
    io::{self, Read},
    os::unix::fs::FileExt,
    path::Path,
    sync::Arc,
};

const FILE: &str = "base/5/large.ibd";
const MARK_BYTES: usize = 1000;

/// Makes the file sparse, with a distinct mark at each of these offsets.
fn write_marks(dir: &Path, bytes: u64, offsets: &[u64]) -> Result<()> {
    let file = File::create(dir.join(FILE))?;
    file.set_len(bytes)?;
    for offset in offsets {
        file.write_all_at(&noise(*offset, MARK_BYTES), *offset)?;
    }
    Ok(())
}

fn read_at(dir: &Path, offset: u64) -> Vec<u8> {
    let mut found = vec![0; MARK_BYTES];
    File::open(dir.join(FILE)).unwrap().read_exact_at(&mut found, offset).unwrap();
    found
}

fn assert_marks(dir: &Path, bytes: u64, offsets: &[u64]) {
    assert_eq!(fs::metadata(dir.join(FILE)).unwrap().len(), bytes);
    for offset in offsets {
        assert_eq!(read_at(dir, *offset), noise(*offset, MARK_BYTES), "at {offset}");
    }
}

async fn begin(fixture: &mut Fixture, splits_files: bool) -> Result<Writing> {
    let options = Options { splits_files, ..Options::default() };
    Ok(Writing::begin(fixture.announce().await?, options, Arc::default()))
}

async fn publish(fixture: &Fixture, writing: Writing, segments: (u32, u32)) -> Result<Backup> {
    let backup = described(writing.id().to_owned(), None, fixture.now, writing.stats());
    let (sorted_segments, late_segments) = segments;
    Ok(writing.publish(Backup { sorted_segments, late_segments, ..backup }).await?)
}

async fn back_up(fixture: &mut Fixture, splits_files: bool) -> Result<Backup> {
    let mut writing = begin(fixture, splits_files).await?;
    let segments = writing.copy(list(&fixture.data())?).await?;
    publish(fixture, writing, (segments, 0)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn parts_reuse_an_unsplit_backup_and_restore_over_other_content() -> Result<()> {
    let mut fixture = Fixture::new().await?;
    let (bytes, marks) = (PART_BYTES + 5000, [0, PART_BYTES - 10, PART_BYTES + 4000]);
    write_marks(&fixture.data(), bytes, &marks)?;
    let unsplit = back_up(&mut fixture, false).await?;
    let split = back_up(&mut fixture, true).await?;
    assert_eq!((split.stats.files, split.stats.bytes, split.stats.new_bytes), (1, bytes, 0));
    assert_marks(&fixture.restore(&unsplit, "unsplit", false).await?.0, bytes, &marks);
    let (target, _) = fixture.restore(&split, "split", false).await?;
    assert_marks(&target, bytes, &marks);

    // The first part is now a hole, and the target is longer than the file.
    write_marks(&fixture.data(), bytes - 2000, &[PART_BYTES + 7])?;
    let changed = back_up(&mut fixture, true).await?;
    fixture.restore(&changed, "split", true).await?;
    assert_marks(&target, bytes - 2000, &[PART_BYTES + 7]);
    assert_eq!(read_at(&target, 0), [0; MARK_BYTES]);
    Ok(())
}

mod full {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn memory_does_not_grow_with_a_file_of_four_terabytes() -> Result<()> {
        let mut fixture = Fixture::new().await?;
        let bytes = 4096 * PART_BYTES;
        // The block lists of these parts alone would take 300 MB.
        let marks = Vec::from_iter((0..512).map(|n| n * 8 * PART_BYTES + n * 1_000_003));
        write_marks(&fixture.data(), bytes, &marks)?;
        back_up(&mut fixture, true).await?;
        let second = back_up(&mut fixture, true).await?;
        assert_eq!((second.stats.bytes, second.stats.new_bytes), (bytes, 0));
        assert_marks(&fixture.restore(&second, "restored", false).await?.0, bytes, &marks);
        let status = fs::read_to_string("/proc/self/status")?;
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
        let peak_kb: u64 = peak.trim().trim_end_matches(" kB").parse()?;
        println!("peak memory: {peak_kb} kB");
        assert!(peak_kb < 160 << 10, "{peak_kb} kB");
        Ok(())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn stream_stores_a_large_file_in_parts() -> Result<()> {
        let mut fixture = Fixture::new().await?;
        let marks = [0, PART_BYTES + 5];
        let bytes = marks[1] + MARK_BYTES as u64;
        for new_blocks in [true, false] {
            let mut writing = begin(&mut fixture, true).await?;
            let copied = writing.copy_stream(move |sink| {
                let zeros = File::open("/dev/zero").unwrap().take(marks[1] - MARK_BYTES as u64);
                let [first, last] = marks.map(|offset| io::Cursor::new(noise(offset, MARK_BYTES)));
                sink.append(FILE, 0, &mut first.chain(zeros).chain(last), bytes)?;
                sink.close(FILE)
            });
            let segments = copied.await?;
            let backup = publish(&fixture, writing, (0, segments)).await?;
            assert_eq!((backup.stats.files, backup.stats.new_bytes > 0), (1, new_blocks));
            let entries = fixture.repository.segment(&backup.id, 0).await?.entries;
            assert_eq!(entries.iter().filter(|entry| entry.path == FILE).count(), 2);
            assert_marks(&fixture.restore(&backup, &backup.id, false).await?.0, bytes, &marks);
        }
        Ok(())
    }
}
