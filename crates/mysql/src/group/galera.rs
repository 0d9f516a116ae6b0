//! Galera support: the configuration of a MariaDB group member, and its position while stopped.
//!
//! Members use three ports: group communication, incremental state transfer (IST) and state
//! snapshot transfer (SST).
//!
//! A server reconnects to a lost member only at addresses where some member has seen it.
//! `gmcast.peer_addr=add:` adds an address, but connects without encryption, at least up to
//! 26.4.23. Members therefore join through different networks: see [`Instance::networks_in_group`].
//!
//! A position is a sequence number in the group's history, which a UUID identifies. Galera clones a
//! server that has a different history.

mod durable;
mod networks;
pub(crate) mod options;
mod transfer;
mod watch;

pub(crate) use durable::DurablePosition;
pub use transfer::StateTransfer;
pub use watch::LOCAL_CHANGES;
pub(crate) use watch::{CommunicationProbe, read_status};

use crate::{
    ADMIN, Error, Flavour, GroupSettings, Instance, Options, Result, Session,
    gtid::{DOMAIN, position},
    server::{
        disk::read_or_empty,
        instance::{LINES, error_lines, finish},
        settings::{DEFAULTS, MARIADB_DEFAULTS, render},
    },
};
use options::{SUSPECT, SUSPECT_DEFAULT};
use sempre_fs_util::{if_found, log_tail};
use sempre_model::Lsn;
use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr},
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

/// The offset of the group communication port from the agent's port.
const GROUP_PORT: u16 = 1;
/// The locations of the Galera library in common distributions.
const LIBRARIES: [&str; 4] = [
    "/usr/lib/galera/libgalera_smm.so",
    "/usr/lib64/galera-4/libgalera_smm.so",
    "/usr/lib64/galera/libgalera_smm.so",
    "/usr/lib/libgalera_smm.so",
];
/// The file that holds the position after a clean shutdown.
const STATE: &str = "grastate.dat";
/// The last log line of a server that left the group while joining. The server normally exits
/// immediately afterwards. With packet loss it can hang instead, and then neither answers nor
/// reconnects.
const GIVEN_UP: &str = "WSREP: RECV thread exiting";
/// A server that does exit after that line does so within this time.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The length of the log tail that contains the last line.
const LAST_BYTES: u64 = 512;
/// The UUID that means no history.
const NONE: &str = "00000000-0000-0000-0000-000000000000";
/// With the default `join_retrans_period`, the members that remain after a failure do not agree in
/// time. `pc.recovery` is off because the cluster state, not a file, decides how the group is formed
/// after a power failure.
const TIMES: &str = "evs.keepalive_period=PT0.1S;evs.inactive_check_period=PT0.1S;evs.join_retrans_period=PT0.1S;pc.recovery=no";
/// The timeout when a member's database is known to have exited: three keepalive periods, the
/// minimum that Galera accepts at start. It applies only briefly: if the remaining members suspect
/// each other before they agree, the group must be bootstrapped again.
const SHORT_SUSPECT_TIMEOUT: &str = "evs.suspect_timeout=PT0.3S";
/// Makes a commit durable on the member that acknowledges it. The value 1 is not enough: a
/// transaction with a savepoint commits in two phases, only the first is synced, and recovery
/// without a binary log rolls it back (seen with 10.11.19).
const DURABLE: (&str, &str) = ("innodb_flush_log_at_trx_commit", "3");
/// The account tables use Aria. A full dump drops them on all members, so its rows must reach all.
const REPLICATE_ARIA: (&str, &str) = ("wsrep_mode", "REPLICATE_ARIA");
/// The files that an SST keeps in the data directory.
const KEPT: &str = concat!(
    r".*\.pem$\|.*galera\.cache$\|.*sst_in_progress$\|.*\.sst$\|.*grastate\.dat$\|",
    r".*\.log$\|.*sempre\.json$\|.*/\.sempre-old$"
);

/// The position of a Galera server.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct GaleraPosition {
    /// The UUID of the history.
    pub history: String,
    /// The sequence number of the last transaction.
    pub last: u64,
}

/// The listen address: all networks, so that the others can reach the server when one network
/// fails. A loopback address is used as it is, because several members may share the host.
fn listens_at(host: &str) -> String {
    match host.parse::<IpAddr>() {
        Ok(ip) if ip.is_loopback() => host.to_owned(),
        Ok(IpAddr::V6(_)) => "[::]".to_owned(),
        _ => Ipv4Addr::UNSPECIFIED.to_string(),
    }
}

/// Whether the log has ended with [`GIVEN_UP`] for longer than an exit takes.
fn is_hung_after_join(log: &Path) -> io::Result<bool> {
    if fs::metadata(log)?.modified()?.elapsed().unwrap_or_default() < EXIT_TIMEOUT {
        return Ok(false);
    }
    let last = log_tail(log, LAST_BYTES)?;
    let last = String::from_utf8_lossy(&last);
    Ok(last.lines().next_back().is_some_and(|line| line.contains(GIVEN_UP)))
}

impl Session {
    /// Shortens the suspect timeout just long enough to evict a member that has exited. The server
    /// restores the timeout itself, so an agent crash does not leave it changed.
    pub async fn shorten_suspect_timeout(&mut self) -> Result<()> {
        let set = |option: &str| format!("SET GLOBAL wsrep_provider_options = '{option}'");
        let usual = format!("{SUSPECT}={SUSPECT_DEFAULT}");
        let (sooner, defaults) = (set(SHORT_SUSPECT_TIMEOUT), set(&usual));
        // The handler ensures that the last statement runs after any error.
        let go_on = "DECLARE CONTINUE HANDLER FOR SQLEXCEPTION BEGIN END";
        self.run([format!("BEGIN NOT ATOMIC {go_on}; {sooner}; DO SLEEP(0.4); {defaults}; END")])
            .await
    }
}

impl Instance {
    /// Whether a starting server hangs after leaving its group. It must then be killed.
    pub fn is_hung_after_join(&self) -> bool {
        is_hung_after_join(&self.layout.log_file).unwrap_or(false)
    }

    pub(crate) fn galera_config(&self, settings: &GroupSettings) -> Result<String> {
        let library = LIBRARIES.iter().find(|path| fs::exists(path).unwrap_or(false));
        let library = library.ok_or_else(|| {
            Error::NotInstalled(format!(
                "{} was not found; on Debian, install galera-4",
                LIBRARIES[0]
            ))
        })?;
        let layout = &self.layout;
        let tls = |file: &str| layout.tls_dir.join(file).display().to_string();
        let (own, ca) = (tls("member.pem"), tls("ca.pem"));
        let GroupSettings { me, others, .. } = settings;
        let all: Vec<_> = others.iter().map(|peer| peer.at_port_offset(GROUP_PORT)).collect();
        let chosen = options::chosen(&settings.parameters).into_iter();
        let chosen: Vec<_> = chosen.map(|(name, value)| format!("{name}={value}")).collect();
        let provider = format!(
            "\"gmcast.listen_addr=ssl://{}:{};ist.recv_addr={};socket.ssl_key={own};socket.ssl_cert={own};socket.ssl_ca={ca};{};{TIMES}\"",
            listens_at(&me.host),
            me.agent_port.saturating_add(GROUP_PORT),
            me.at_port_offset(2),
            chosen.join(";"),
        );
        // A damaged file must not keep the server from reporting its position.
        let lineage = self.lineage().ok().flatten().unwrap_or_default();
        let is_on = || "1".to_owned();
        let own_settings: Vec<(&str, String)> = vec![
            ("binlog_format", "ROW".into()),
            // Backups need a binary log in which each transaction has the same GTID on all members.
            // A member that bootstraps the group continues the numbers of its binary log, so that
            // must survive a power failure. Transactions that Galera does not replicate get
            // another domain.
            ("log_bin", "binlog".into()),
            ("log_slave_updates", is_on()),
            ("sync_binlog", is_on()),
            ("server_id", "1".into()),
            ("wsrep_gtid_mode", is_on()),
            ("wsrep_gtid_domain_id", DOMAIN.to_string()),
            ("gtid_domain_id", (DOMAIN + 1).to_string()),
            ("innodb_autoinc_lock_mode", "2".into()),
            (DURABLE.0, DURABLE.1.into()),
            // Until the member becomes the primary.
            ("read_only", is_on()),
            ("wsrep_on", is_on()),
            ("wsrep_provider", (*library).to_owned()),
            ("wsrep_provider_options", provider),
            ("wsrep_cluster_name", lineage.galera_name(&settings.cluster)),
            ("wsrep_cluster_address", format!("gcomm://{}", all.join(","))),
            ("wsrep_node_name", me.name.clone()),
            ("wsrep_node_address", me.at_port_offset(GROUP_PORT)),
            ("wsrep_sst_method", "mariabackup".into()),
            ("wsrep_sst_receive_address", me.at_port_offset(3)),
            ("wsrep_sst_auth", format!("{ADMIN}:{}", settings.password)),
            // The trailing comma allows any other donor.
            ("wsrep_sst_donor", format!("\"{},\"", settings.donors.join(","))),
        ];
        let required: Vec<_> = self.path_options().into_iter().chain(own_settings).collect();
        let mut text = render(
            Flavour::Mariadb,
            &[&DEFAULTS[..], &MARIADB_DEFAULTS, &[REPLICATE_ARIA]].concat(),
            &settings.parameters,
            &required,
        );
        // Only members have a certificate from the cluster's CA, so the name is not checked.
        text += &format!(
            "[sst]\nsst-log-archive = 0\nencrypt = 3\nssl-mode = VERIFY_CA\ntkey = {own}\ntcert = {own}\ntca = {ca}\ncpat = '{KEPT}'\n"
        );
        Ok(text)
    }

    /// The position from which the stopped server can resume. `None` if it has no group history or
    /// must be cloned.
    pub async fn stand(&self) -> Result<Option<GaleraPosition>> {
        if self.is_outside_group() {
            return Ok(None);
        }
        let known = self.read_state()?;
        let known = match known {
            Some((history, Some(last))) => Some(GaleraPosition { history, last }),
            // The group found that this server failed to apply a transaction, for example on a full
            // disk. The storage engine does not know that, and would resume after the gap.
            Some((history, None)) if history == NONE => None,
            _ => self.recover_position().await?,
        };
        Ok(known.filter(|stand| stand.history != NONE))
    }

    /// Whether the state file has no position, as after a kill during DDL or an IST. The server
    /// cannot resume, but its transactions still count.
    fn is_in_doubt(&self) -> Result<bool> {
        Ok(matches!(self.read_state()?, Some((history, None)) if history == NONE))
    }

    /// Whether the group evicted the stopped server after an applier error. It applies in parallel,
    /// so it may lack a transaction before its position.
    pub fn failed_to_apply(&self) -> Result<bool> {
        Ok(self.is_in_doubt()? && self.log_of_eviction().is_some())
    }

    /// The last transaction of the stopped server, even if it cannot resume from there.
    pub async fn last_position(&self) -> Result<Option<GaleraPosition>> {
        if self.is_in_doubt()? { self.recover_position().await } else { self.stand().await }
    }

    /// The position of the stopped server, for comparison with other members.
    pub async fn reach(&self) -> Result<Lsn> {
        let in_doubt = self.is_in_doubt()?;
        let reach = self.last_position().await?.map_or(Lsn(0), |stand| position(stand.last));
        // A tie goes to the member that is not in doubt.
        Ok(Lsn(reach.0.saturating_sub(in_doubt.into())))
    }

    /// Recovers the position from the storage engine after a crash.
    async fn recover_position(&self) -> Result<Option<GaleraPosition>> {
        let log = self.layout.config_dir.join("recover.log");
        let _ = fs::remove_file(&log);
        let mut command = self.installation.command("mariadbd")?;
        command
            .arg(format!("--defaults-file={}", self.config_file().display()))
            // This option identifies the process as an orphan if the agent is killed.
            .arg(self.tmp_dir_option())
            .arg(format!("--log-error={}", log.display()))
            .arg("--wsrep-recover")
            .stdin(Stdio::null());
        if let Err(error) = finish("mariadbd", command).await {
            // The output has only what the server wrote before it opened its log.
            let why = error_lines(&read_or_empty(&log).unwrap_or_default(), LINES).join(" / ");
            return Err(if why.is_empty() {
                error
            } else {
                Error::Program { program: "mariadbd --wsrep-recover", why }
            });
        }
        let text = fs::read_to_string(&log).map_err(Error::io("read", &log))?;
        let found = text.lines().rev().find_map(|line| line.split("Recovered position: ").nth(1));
        let found = found.ok_or_else(|| {
            Error::InvalidState("`mariadbd --wsrep-recover` reported no position".into())
        })?;
        let (history, last) = found.trim().split_once(':').unwrap_or((NONE, "-1"));
        // With GTIDs enabled, a GTID follows after a comma.
        let last = last.split(',').next().and_then(|last| last.parse().ok());
        Ok(last.map(|last| GaleraPosition { history: history.to_owned(), last }))
    }

    /// Whether an SST into the data directory was interrupted.
    pub(crate) fn is_half_copied(&self) -> bool {
        let dir = &self.layout.data_dir;
        dir.join("sst_in_progress").exists()
            || self.state_file().exists() && !dir.join("ibdata1").exists()
    }

    fn state_file(&self) -> PathBuf {
        self.layout.data_dir.join(STATE)
    }

    fn read_state(&self) -> Result<Option<(String, Option<u64>)>> {
        let Some(history) = self.read_state_value("uuid:")? else { return Ok(None) };
        let last = self.read_state_value("seqno:")?.and_then(|last| last.parse().ok());
        Ok(Some((history, last)))
    }

    fn read_state_value(&self, name: &str) -> Result<Option<String>> {
        let text = read_or_empty(&self.state_file())?;
        let value = text.lines().find_map(|line| line.strip_prefix(name));
        Ok(value.map(|value| value.trim().to_owned()))
    }

    /// For a stopped, unmanaged server: the state file, if it shows that other Galera nodes kept
    /// running and may have more transactions. A server that no longer uses Galera can have a stale
    /// file, which is ignored.
    pub fn left_before_others(&self, options: &Options) -> Result<Option<PathBuf>> {
        let is_on = |value: &String| value == "1" || value.eq_ignore_ascii_case("on");
        if !options.get("wsrep_on").is_some_and(is_on) {
            return Ok(None);
        }
        let is_last = self.read_state_value("safe_to_bootstrap:")?;
        Ok((is_last.as_deref() == Some("0")).then(|| self.state_file()))
    }

    /// Sets the position for the next start. With `None`, the server starts a new history or is
    /// cloned.
    pub fn set_galera_position(
        &self,
        stand: Option<&GaleraPosition>,
        may_form: bool,
    ) -> Result<()> {
        let path = self.state_file();
        let Some(GaleraPosition { history, last }) = stand else {
            return if_found(fs::remove_file(&path)).map(drop).map_err(Error::io("remove", &path));
        };
        let may = u8::from(may_form);
        let text = format!(
            "# GALERA saved state\nversion: 2.1\nuuid:    {history}\nseqno:   {last}\nsafe_to_bootstrap: {may}\n"
        );
        fs::write(&path, text).map_err(Error::io("write", &path))
    }

    /// Deletes the data. The server must be stopped.
    pub fn discard(&self) -> Result<()> {
        let dir = &self.layout.data_dir;
        crate::repair::copy::remove(dir)?;
        crate::server::instance::make_dir(dir)
    }
}
