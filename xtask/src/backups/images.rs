//! `cargo xtask backup-images`: compares image backups with `restic`.
//!
//! The image is a sparse raw file. A quarter of it is holes, and the rest is half incompressible
//! and half text. The change rewrites 1 % of the image in scattered ranges (64 KiB by default). Both tools
//! find their input in the page cache, and run on the same two CPUs. A restore is timed until its
//! file is on disk, and is compared with the image.

use super::{
    PROCESSORS, enough_space,
    figures::{median, table},
    files::{self, contents, init_restic, restic},
    server::Server,
    tool,
    watch::{self, Cost},
};
use anyhow::{Context, Result};
use std::{
    collections::BTreeMap,
    fs::{self, File, Permissions},
    os::unix::fs::{FileExt, PermissionsExt},
    path::{Path, PathBuf},
    process::Command,
    time::Instant,
};

const MB: u64 = 1 << 20;
/// The length of a hole.
const HOLE_MB: u64 = 4;
const PHASES: [&str; 3] = ["full backup", "1 % changed", "restore"];
const TOOLS: [&str; 2] = ["sempre", "restic"];

#[derive(clap::Args)]
pub struct Arguments {
    /// Size of the image, MB; an image of a tenth of it is measured first
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u64).range(10..))]
    size_mb: u64,
    /// Length of each changed range, KiB
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u64).range(1..=1024))]
    change_kb: u64,
    /// Number of rounds; medians are shown
    #[arg(long, default_value_t = 1)]
    runs: usize,
    /// Directory for the image, the repositories and the restores
    #[arg(long, default_value = "/var/tmp")]
    folder: PathBuf,
    /// Use this sempre binary instead of building one
    #[arg(long)]
    binary: Option<PathBuf>,
}

/// The cost of a phase, and the growth of the repository in MB.
type Measured = (Cost, f64);

pub fn main(arguments: &Arguments) -> Result<bool> {
    files::ready()?;
    enough_space(&arguments.folder, arguments.size_mb)?;
    tool::output("taskset", &["-cp", PROCESSORS, &std::process::id().to_string()])?;
    let binary = arguments.binary.clone().map_or_else(crate::project::build_sempre, Ok)?;
    let mut all: BTreeMap<(u64, usize, usize), Vec<Measured>> = BTreeMap::new();
    for size_mb in [arguments.size_mb / 10, arguments.size_mb] {
        for run in 0..arguments.runs {
            let server = Server::start(&binary, &arguments.folder, false, &[])?;
            let bench = Bench::new(&server, size_mb)?;
            // The order alternates, because the first tool finds the disk idle.
            let order = if run % 2 == 0 { [0, 1] } else { [1, 0] };
            for (phase, name) in PHASES.iter().enumerate() {
                if phase == 1 {
                    bench.change(size_mb * MB, arguments.change_kb << 10)?;
                }
                for tool in order {
                    let found = if phase == 2 { bench.restore(tool) } else { bench.back_up(tool) }?;
                    eprintln!("{size_mb} MB, {} {name}: {found:.2?}", TOOLS[tool]);
                    all.entry((size_mb, phase, tool)).or_default().push(found);
                }
            }
        }
    }
    let mut table =
        table(&["image MB", "phase", "tool", "s", "CPU s", "peak MB", "stored MB", "x restic"]);
    let of = |key, value: fn(&Measured) -> f64| median(all[&key].iter().map(value).collect());
    for (&key, runs) in &all {
        let (size_mb, phase, tool) = key;
        let seconds = of(key, |run| run.0.seconds);
        let ratio = of((size_mb, phase, 1), |run| run.0.seconds) / seconds;
        table.add_row([
            size_mb.to_string(),
            PHASES[phase].to_owned(),
            TOOLS[tool].to_owned(),
            format!("{seconds:.2}"),
            format!("{:.2}", of(key, |run| run.0.cpu_seconds)),
            format!("{:.0}", runs.iter().map(|run| run.0.peak_mb).fold(0.0, f64::max)),
            if phase == 2 { String::new() } else { format!("{:.1}", of(key, |run| run.1)) },
            if tool == 0 { format!("{ratio:.2}") } else { String::new() },
        ]);
    }
    println!("{table}");
    Ok(true)
}

struct Bench<'a> {
    server: &'a Server,
    image: String,
}

impl<'a> Bench<'a> {
    /// Creates the image and restic's repository.
    fn new(server: &'a Server, size_mb: u64) -> Result<Self> {
        let image = server.root().join("disk.img").to_string_lossy().into_owned();
        let file = File::create(&image)?;
        file.set_permissions(Permissions::from_mode(0o644))?;
        file.set_len(size_mb * MB)?;
        for number in (0..size_mb).filter(|number| number / HOLE_MB % 4 != 3) {
            file.write_all_at(&contents(2 * number + 1, MB, number % 2 == 0), number * MB)?;
        }
        let add = ["backup", "images", "add", "disk", "--member", "m1", "--path", &image];
        tool::done(&mut server.sempre(&add))?;
        init_restic(server)?;
        Ok(Self { server, image })
    }

    /// Rewrites one range in each hundred, at an irregular position that is a multiple of 4 KiB.
    fn change(&self, image_bytes: u64, bytes: u64) -> Result<()> {
        let file = File::options().write(true).open(&self.image)?;
        for number in 0..image_bytes / (100 * bytes) {
            let offset = (number * 100 * bytes + number * 7_919 * 4_096 % (99 * bytes)) & !4_095;
            file.write_all_at(&contents(u64::MAX - 2 * number, bytes, number % 2 == 0), offset)?;
        }
        Ok(())
    }

    fn repository(&self, tool: usize) -> PathBuf {
        self.server.root().join(["sempre/images", "restic"][tool])
    }

    fn stored_mb(&self, tool: usize) -> Result<f64> {
        if !self.repository(tool).exists() {
            return Ok(0.0);
        }
        let listed = tool::done(
            Command::new("find")
                .arg(self.repository(tool))
                .args(["-type", "f", "-printf", "%s\\n"]),
        )?;
        let bytes = listed.lines().map(str::parse::<u64>).sum::<Result<u64, _>>();
        Ok(bytes.context("find printed no size")? as f64 / MB as f64)
    }

    fn back_up(&self, tool: usize) -> Result<Measured> {
        self.server.warm(&[Path::new(&self.image)])?;
        let before = self.stored_mb(tool)?;
        let mut command = match tool {
            0 => self.server.sempre(&["--json", "backup", "run", "--images", "disk"]),
            _ => restic(self.server, true, &["backup", &self.image]),
        };
        let agent = (tool == 0).then(|| self.server.agent());
        let (_, cost) = watch::run(&mut command, agent, TOOLS[tool])?;
        Ok((cost, self.stored_mb(tool)? - before))
    }

    fn restore(&self, tool: usize) -> Result<Measured> {
        self.server.warm(&[&self.repository(tool)])?;
        let target = self.server.root().join("restored/disk").to_string_lossy().into_owned();
        let (mut command, file) = match tool {
            0 => {
                let words = ["--json", "restore", "--images", "disk", "--target", &target];
                (self.server.sempre(&words), target.clone())
            }
            _ => {
                // restic writes holes from version 0.15.
                let help = tool::done(&mut restic(self.server, false, &["restore", "--help"]))?;
                let mut words = vec!["restore", "latest", "--target", &target];
                words.extend(help.contains("--sparse").then_some("--sparse"));
                (restic(self.server, false, &words), format!("{target}{}", self.image))
            }
        };
        let (_, mut cost) = watch::run(&mut command, None, TOOLS[tool])?;
        let began = Instant::now();
        File::open(&file)?.sync_all()?;
        cost.seconds += began.elapsed().as_secs_f64();
        tool::output("cmp", &[&self.image, &file])?;
        if tool == 0 { fs::remove_file(&target) } else { fs::remove_dir_all(&target) }?;
        Ok((cost, 0.0))
    }
}
