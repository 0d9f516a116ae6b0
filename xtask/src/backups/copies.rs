//! `cargo xtask backups --copies`: compares `sempre backup copy` with `rclone copy`.
//!
//! Both copy one directory repository into new prefixes of a SeaweedFS bucket. A proxy delays and counts
//! their requests.

use super::{
    Arguments,
    figures::{median, table},
    server::Server,
    tool, watch,
};
use anyhow::Result;
use sempre_lab::object_store::{self, KEY};
use std::{
    fs,
    io::{self, Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    path::Path,
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicU32, Ordering},
    thread,
    time::Duration,
};

const LATENCY: Duration = Duration::from_millis(20);
/// The port of SeaweedFS's S3 interface. Its others follow.
const PORT: u16 = 14_600;

static REQUESTS: AtomicU32 = AtomicU32::new(0);

struct Weed(Child);

impl Drop for Weed {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

impl Weed {
    fn start(dir: &Path) -> Result<Self> {
        fs::create_dir(dir)?;
        let mut weed = Command::new(crate::lab::install("seaweedfs.sh", &[])?);
        object_store::configure(&mut weed, "127.0.0.1", dir);
        weed.args(
            ["s3", "master", "volume", "filer"]
                .iter()
                .zip(PORT..)
                .map(|(name, port)| format!("-{name}.port={port}")),
        );
        Ok(Self(weed.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?))
    }
}

/// Forwards a connection. Neither client pipelines, so a request begins at the start of a read.
fn forward(mut client: TcpStream) -> io::Result<()> {
    let mut store = TcpStream::connect(("127.0.0.1", PORT))?;
    client.set_nodelay(true)?;
    store.set_nodelay(true)?;
    let (mut from, mut to) = (store.try_clone()?, client.try_clone()?);
    thread::spawn(move || (io::copy(&mut from, &mut to), to.shutdown(Shutdown::Both)));
    let mut buffer = vec![0; 1 << 18];
    while let Ok(count @ 1..) = client.read(&mut buffer) {
        if ["GET /", "PUT /", "HEAD /", "POST /", "DELETE /"]
            .iter()
            .any(|it| buffer[..count].starts_with(it.as_bytes()))
        {
            REQUESTS.fetch_add(1, Ordering::Relaxed);
            thread::sleep(LATENCY);
        }
        store.write_all(&buffer[..count])?;
    }
    store.shutdown(Shutdown::Both)
}

pub fn main(arguments: &Arguments, binary: &Path) -> Result<bool> {
    let server = Server::start(binary, &arguments.folder, false, &arguments.settings)?;
    let _weed = Weed::start(&server.root().join("weed"))?;
    let proxy = TcpListener::bind("127.0.0.1:0")?;
    let endpoint = format!("http://{}", proxy.local_addr()?);
    thread::spawn(move || {
        proxy.incoming().flatten().for_each(|it| drop(thread::spawn(|| forward(it))))
    });
    let in_root = |mut command: Command, line: &str| {
        command.args(line.split(' ')).current_dir(server.root());
        command
    };
    let sempre = |line: &str| in_root(server.sempre(&[]), line);
    let rclone = |line: &str| {
        let mut command = in_root(Command::new("rclone"), line);
        command.env_clear().args([
            "--config=",
            "--s3-provider=SeaweedFS",
            "--s3-endpoint",
            &endpoint,
        ]);
        command.args(["--s3-access-key-id", KEY[0].1, "--s3-secret-access-key", KEY[1].1]);
        command
    };
    eprint!("{}", tool::done(&mut rclone("version"))?);
    server.fill(arguments.size_mb)?;
    for _ in 0..=arguments.incrementals {
        server.change_a_hundredth()?;
        tool::done(&mut sempre("backup run"))?;
    }
    // PostgreSQL logs its running transactions 15 s after the last change.
    thread::sleep(Duration::from_secs(20));
    eprint!("{}", tool::done(&mut rclone("size sempre"))?);
    // The first objects make SeaweedFS create its volumes.
    tool::done(&mut rclone("copy sempre/backups :s3:bucket/warm"))?;
    fs::write(server.root().join("key"), object_store::credentials())?;

    let mut rows = std::collections::BTreeMap::<_, Vec<_>>::new();
    for run in 0..arguments.runs {
        let store =
            format!("--s3 bucket/sempre{run} --s3-endpoint {endpoint} --s3-credentials key");
        tool::done(&mut sempre(&format!("backup init off{run} --copy-of main {store}")))?;
        let mut tools = [
            ("sempre", sempre(&format!("backup copy --from main --to off{run}"))),
            ("rclone", rclone(&format!("copy sempre :s3:bucket/rclone{run}"))),
        ];
        tools.rotate_left(run % 2);
        for (name, mut command) in tools {
            for phase in ["first copy", "nothing new"] {
                server.warm(&[&server.root().join("sempre")])?;
                REQUESTS.store(0, Ordering::Relaxed);
                let cost = watch::run(&mut command, Some(server.agent()), name)?.1;
                rows.entry((phase, name)).or_default().push([
                    cost.seconds,
                    REQUESTS.load(Ordering::Relaxed).into(),
                    cost.peak_mb,
                ]);
            }
        }
        tool::done(&mut sempre(&format!("backup verify --repository off{run}")))?;
        tool::done(&mut sempre(&format!("backup detach off{run} --yes")))?;
    }
    let mut table = table(&["phase", "tool", "s", "requests", "peak MB"]);
    for ((phase, name), runs) in rows {
        let [seconds, requests, mb] =
            [0, 1, 2].map(|column| median(runs.iter().map(|it| it[column]).collect()));
        table.add_row([
            phase,
            name,
            &format!("{seconds:.2}"),
            &requests.to_string(),
            &format!("{mb:.0}"),
        ]);
    }
    println!("{table}");
    Ok(true)
}
