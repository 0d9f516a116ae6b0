//! Test fixture: a Debian container with systemd as process 1, on an overlay of the directory that
//! `scripts/container.sh` makes. It shares the test's loopback interface, unless it is given a
//! network namespace.

use crate::common::{told, until};
use sempre_test_support::process::{Signal, signal};
use serde_json::Value;
use std::{
    fs,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

/// Enters the cgroups in its arguments, and becomes the container's own systemd-nspawn. The
/// packaged PostgreSQL stays enabled, but must not open its port on the shared interface.
const BOOT: &str = r#"
for cgroup; do echo $$ >"$cgroup/cgroup.procs"; done
mount -t tmpfs none /run
mkdir -p upper work root
[ -d root/usr ] || mount -t overlay -o "lowerdir=$IMAGE,upperdir=upper,workdir=work" none root
[ "$OWN_NETWORK" ] || for file in root/etc/postgresql/*/main/start.conf; do echo manual >"$file"; done
ln -sf /dev/null root/etc/systemd/system/timers.target
lib=$(echo "$IMAGE"/usr/lib/*-linux-gnu)
exec "$lib"/ld-linux*.so.? --library-path "$lib:$lib/systemd" "$IMAGE/usr/bin/systemd-nspawn" \
    --directory=root --machine="sempre$$" --boot --register=no --keep-unit --link-journal=no \
    --resolv-conf=off --console=pipe --bind-ro="$PWD/packages:/packages"
"#;

/// The container. Dropping it ends its processes, and removes its files and cgroups.
pub struct Container {
    nspawn: Option<Child>,
    /// The name of its network namespace.
    pub network: Option<String>,
    cgroups: Vec<PathBuf>,
    dir: tempfile::TempDir,
}

impl Container {
    pub fn new() -> Self {
        let dir = tempfile::Builder::new().prefix("sempre-test-").tempdir_in("/var/tmp").unwrap();
        let name = dir.path().file_name().unwrap().to_str().unwrap().to_owned();
        let own = fs::read_to_string("/proc/self/cgroup").unwrap();
        let is_hybrid = Path::new("/sys/fs/cgroup/systemd").exists();
        let cgroups = own.lines().filter_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            let hierarchy = match (controllers, is_hybrid) {
                ("name=systemd", _) => "/systemd",
                ("", true) => "/unified",
                ("", false) => "",
                _ => return None,
            };
            Some(format!("/sys/fs/cgroup{hierarchy}{path}/{name}").into())
        });
        Self { nspawn: None, network: None, cgroups: cgroups.collect(), dir }
    }

    /// Ends this container. Returns one that has only the files of its top-level directory `root`.
    pub fn replace_with(self, root: &str) -> Self {
        let mut new = Self::new();
        new.network = self.network.clone();
        fs::rename(self.dir.path().join("upper").join(root), new.dir.path().join("root")).unwrap();
        fs::create_dir(new.packages()).unwrap();
        new
    }

    /// The directory that appears as `/packages`.
    pub fn packages(&self) -> PathBuf {
        self.dir.path().join("packages")
    }

    pub fn boot(&mut self) {
        for cgroup in &self.cgroups {
            remove_cgroup(cgroup);
            fs::create_dir(cgroup).unwrap();
        }
        let image = std::env::var_os("SEMPRE_CONTAINER");
        let mut command = Command::new("nsenter");
        command.args(self.network.iter().map(|name| format!("--net=/run/netns/{name}")));
        command.env("OWN_NETWORK", self.network.as_deref().unwrap_or_default());
        command.args(["unshare", "--mount", "sh", "-ec", BOOT, "sh"]).args(&self.cgroups);
        command.env("IMAGE", image.unwrap_or("/var/tmp/sempre-container".into()));
        command.current_dir(self.dir.path()).stdin(Stdio::null()).stdout(Stdio::null());
        self.nspawn = Some(command.spawn().unwrap());
        until("systemd has started the container", || {
            let ended = self.nspawn.as_mut().unwrap().try_wait().unwrap();
            assert!(ended.is_none(), "systemd-nspawn ended: {ended:?}");
            self.init()?;
            (self.sh("systemctl is-active multi-user.target").0 == 0).then_some(())
        });
    }

    /// The container's systemd, as the test sees it.
    fn init(&self) -> Option<i32> {
        let pid = self.nspawn.as_ref()?.id();
        let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).ok()?;
        let is_systemd = |pid: &&str| {
            fs::read(format!("/proc/{pid}/comm")).is_ok_and(|name| name == b"systemd\n")
        };
        children.split_whitespace().find(is_systemd)?.parse().ok()
    }

    /// Runs a shell script as root in the container.
    pub fn sh(&self, script: &str) -> (i32, String, String) {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.init().unwrap().to_string(), "--all", "sh", "-ec", script]);
        command.env_clear().env("PATH", "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin");
        told(command.stdin(Stdio::null()).output().unwrap())
    }

    #[track_caller]
    pub fn ok(&self, script: &str) -> String {
        let (code, out, err) = self.sh(script);
        assert_eq!(code, 0, "{script}: {out}{err}");
        out.trim().to_owned()
    }

    /// A join token from the container's member, once that can change the cluster state.
    pub fn token(&self) -> String {
        until("the member serves with a quorum", || {
            let status: Value = serde_json::from_str(&self.sh("sempre --json status").1).ok()?;
            (status["writable"] == true && status["raft"]["quorum"] == true).then_some(())
        });
        self.ok("sempre token")
    }

    /// With `--keep-unit`, systemd-nspawn exits at a reboot and leaves the start to its caller.
    pub fn reboot(&mut self) {
        // The shutdown may end the command before it returns.
        self.sh("systemctl reboot");
        until("the container has shut down", || self.nspawn.as_mut().unwrap().try_wait().unwrap());
        self.boot();
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        let init = self.init();
        if std::thread::panicking() && init.is_some() {
            eprintln!("{}", self.sh("journalctl -n 60 -o cat -u 'sempre*'").1);
        }
        if let Some(mut nspawn) = self.nspawn.take() {
            // All processes of the container end with its process 1, and then systemd-nspawn does.
            if init.is_none_or(|pid| signal(pid, Signal::SIGKILL).is_err()) {
                let _ = nspawn.kill();
            }
            let _ = nspawn.wait();
        }
        self.cgroups.iter().for_each(|cgroup| remove_cgroup(cgroup));
    }
}

fn remove_cgroup(dir: &Path) {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter(|entry| entry.path().is_dir()).for_each(|entry| remove_cgroup(&entry.path()));
    let _ = fs::remove_dir(dir);
}
