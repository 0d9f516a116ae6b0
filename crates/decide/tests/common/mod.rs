//! A healthy three-member cluster for the rule tests. `m0` is the primary of generation 3, and `m1`
//! and `m2` are its synchronous standbys. Each test changes what it needs.

#![allow(dead_code)]

use sempre_decide::{
    LastHeartbeat, LeaderView, Millis,
    member::{DataDir, Local},
};
use sempre_model::{
    ClusterState, Generation, Lsn, Member, MemberId, MemberKind, Observation, Path, Phase, SyncSet,
    Tags, Timeline,
    backup::{BackupKey, Repository, StoreAt},
    cluster_state::{Cause, Cluster, Fenced, HistoryEntry, Secrets},
    member::Ports,
    observation::{Database, Downstream, LeaseView, PathView, ProcessState, Role},
};
use std::collections::{BTreeMap, BTreeSet};

/// The time of every decision.
pub const NOW: Millis = 100_000;
/// The current generation.
pub const G: Generation = Generation(3);
/// The archiver of repository `main`, in the sync set.
pub const ARCHIVE: &str = "archive-main";
/// The end of the WAL on every member.
pub const END: Lsn = Lsn(5_000);

pub fn name(text: &str) -> MemberId {
    MemberId::new(text).unwrap()
}

pub fn set(k: usize, members: &[&str]) -> SyncSet {
    SyncSet { members: members.iter().map(|m| name(m)).collect(), k }
}

/// The data that a view borrows.
pub struct Cluster3 {
    pub record: ClusterState,
    pub me: MemberId,
    pub started: Millis,
    pub since: Millis,
    pub since_before_start: bool,
    pub voters: BTreeSet<MemberId>,
    pub heard: BTreeMap<MemberId, LastHeartbeat>,
}

impl Cluster3 {
    /// A healthy serving cluster, as `me` sees it.
    pub fn serving(me: &str) -> Self {
        let names = ["m0", "m1", "m2"];
        let mut record = ClusterState {
            version: 10,
            feature_level: sempre_model::FeatureLevel::SUPPORTED,
            cluster: Some(cluster()),
            generation: G,
            primary: Some(name("m0")),
            phase: Phase::Serving,
            sync: set(1, &["m1", "m2"]),
            sync_wanted: set(1, &["m1", "m2"]),
            ..ClusterState::default()
        };
        for (i, m) in names.iter().enumerate() {
            record.members.insert(name(m), member(m, i as u64 + 1));
        }
        record.history.push(HistoryEntry {
            generation: G,
            primary: name("m0"),
            from: None,
            cause: Cause::Bootstrap,
            timeline: Timeline(3),
            lsn: Lsn(1_000),
            at_unix_ms: 0,
            stall_ms: 0,
            evidence: vec![],
        });
        let mut all = Self {
            record,
            me: name(me),
            started: 0,
            since: NOW - 50_000,
            since_before_start: false,
            voters: names.iter().map(|m| name(m)).collect(),
            heard: BTreeMap::new(),
        };
        all.hear(primary("m0", G, &["m1", "m2"]));
        all.hear(standby("m1", Some("m0")));
        all.hear(standby("m2", Some("m0")));
        all
    }

    /// A failover from `m0` in generation 4. All members have promised that generation, the
    /// standbys are fenced, and `m0` has confirmed that its database is stopped.
    pub fn fencing(me: &str) -> Self {
        let mut all = Self::serving(me);
        all.record.generation = Generation(4);
        all.record.primary = None;
        all.record.phase = Phase::Fencing {
            from: Some(name("m0")),
            cause: Cause::MemberLost,
            target: None,
            allow_data_loss: false,
            began_unix_ms: 0,
            served_until_unix_ms: 0,
            evidence: vec![],
        };
        all.since = NOW - 100;
        for m in ["m1", "m2"] {
            let mut o = standby(m, None);
            o.fenced = Some(fenced(m, Generation(4), END));
            all.hear(o);
        }
        let mut old = primary("m0", G, &[]);
        let database = old.database.as_mut().unwrap();
        *database = Database { has_data: true, ..Database::default() };
        old.lease = None;
        old.attests_below = Generation(4);
        all.hear(old);
        for o in all.heard.values_mut() {
            o.observation.generation = Generation(4);
            o.observation.promised = Generation(4);
            o.observation.grant_ms = 0;
        }
        all
    }

    /// Adds a repository that commits may wait for.
    pub fn keep_archive(&mut self) {
        let place = Repository {
            store: StoreAt::Folder("/r".into()),
            members: Default::default(),
            key: BackupKey("k".into()),
            made_unix_ms: 0,
        };
        self.record.backups.repositories.insert("main".into(), place);
        self.record.backups.newest_unix_ms.insert("main".into(), 1);
        self.record.policy.archive_in_sync_set = true;
    }

    /// Like `fencing`, but only a repository is known to have every commit. `m2` has fenced it and
    /// reports that it ends at `end`.
    pub fn relying_on_archive(me: &str, end: Lsn) -> Self {
        let mut all = Self::fencing(me);
        all.keep_archive();
        all.record.sync = set(1, &[ARCHIVE]);
        let archived = fenced(ARCHIVE, Generation(4), end);
        all.observation("m2").fenced_archives.insert("main".into(), archived);
        all
    }

    /// `m1` is promoted for generation 4, and waits for the confirmation by `m2`.
    pub fn promoting(me: &str) -> Self {
        let mut all = Self::fencing(me);
        all.record.primary = Some(name("m1"));
        all.record.phase = Phase::Promoting {
            from: Some(name("m0")),
            cause: Cause::MemberLost,
            fenced: vec![fenced("m1", Generation(4), END), fenced("m2", Generation(4), END)],
            sync: set(1, &["m2"]),
            began_unix_ms: 0,
            served_until_unix_ms: 0,
            evidence: vec![],
        };
        let mut o = primary("m1", Generation(4), &["m2"]);
        let database = o.database.as_mut().unwrap();
        database.timeline = Timeline(4);
        database.sync = Some(set(1, &["m2"]));
        database.admitted = false;
        all.hear(o);
        let mut follows = standby("m2", Some("m1"));
        follows.generation = Generation(4);
        all.hear(follows);
        all
    }

    /// Records an observation that has just arrived.
    pub fn hear(&mut self, observation: Observation) {
        self.heard.insert(observation.member.clone(), LastHeartbeat { at: NOW - 10, observation });
    }

    pub fn observation(&mut self, m: &str) -> &mut Observation {
        &mut self.heard.get_mut(&name(m)).unwrap().observation
    }

    pub fn database(&mut self, m: &str) -> &mut Database {
        self.observation(m).database.as_mut().unwrap()
    }

    /// Sets the age of the last heartbeat of `m`.
    pub fn silent_for(&mut self, m: &str, ms: u64) {
        self.heard.get_mut(&name(m)).unwrap().at = NOW - ms;
        for o in self.heard.values_mut() {
            o.observation
                .heard
                .insert(name(m), vec![PathView { age_ms: Some(ms), rtt_us: None }; 2]);
        }
    }

    pub fn view(&self) -> LeaderView<'_> {
        LeaderView {
            record: &self.record,
            me: &self.me,
            now: NOW,
            now_unix_ms: 1_000_000,
            started: self.started,
            since: self.since,
            since_before_start: self.since_before_start,
            voters: &self.voters,
            heard: &self.heard,
        }
    }
}

pub fn fenced(m: &str, generation: Generation, lsn: Lsn) -> Fenced {
    Fenced {
        member: name(m),
        generation,
        timeline: Timeline(3),
        lsn,
        ancestors: Vec::new(),
        apply_failed: false,
    }
}

fn cluster() -> Cluster {
    Cluster {
        name: "test".into(),
        id: "test".into(),
        engine: Default::default(),
        topology: Default::default(),
        system_identifier: Some(1),
        major_version: Some(15),
        ca_certificate: String::new(),
        ca_key: String::new(),
        secrets: Secrets { admin: "a".into(), replication: "r".into(), rest: "t".into() },
    }
}

pub fn member(m: &str, node: u64) -> Member {
    Member {
        name: name(m),
        node,
        kind: MemberKind::Data,
        paths: vec![Path { host: m.into() }],
        ports: Ports::default(),
        zone: None,
        tags: Tags::default(),
        own_certificate: false,
    }
}

fn observation(m: &str) -> Observation {
    let near = vec![PathView { age_ms: Some(20), rtt_us: None }; 2];
    let others = ["m0", "m1", "m2"].iter().filter(|o| **o != m);
    Observation {
        record_version: 10,
        generation: G,
        promised: G,
        grant_ms: 1_900,
        heard: others.map(|o| (name(o), near.clone())).collect(),
        ..Observation::empty(name(m), 1)
    }
}

/// A standby without lag, as the primary reports it.
pub fn streaming() -> Downstream {
    Downstream {
        state: "streaming".into(),
        flush_lsn: END,
        replay_lsn: END,
        sync_state: "quorum".into(),
        reply_age_ms: 10,
        client_addr: None,
    }
}

pub fn primary(m: &str, generation: Generation, standbys: &[&str]) -> Observation {
    let mut o = observation(m);
    o.generation = generation;
    o.lease = Some(LeaseView { generation, remaining_ms: 1_800 });
    o.database = Some(Database {
        process: ProcessState::Running,
        role: Role::Primary,
        has_data: true,
        timeline: Timeline(3),
        lsn: END,
        downstreams: standbys.iter().map(|s| (name(s), streaming())).collect(),
        sync: Some(set(1, &["m1", "m2"])),
        sync_since_lsn: Some(Lsn(2_000)),
        generation,
        admitted: true,
        recovered_lsn: Some(Lsn(1_000)),
        ..Database::default()
    });
    o
}

pub fn standby(m: &str, from: Option<&str>) -> Observation {
    let mut o = observation(m);
    o.database = Some(Database {
        process: ProcessState::Running,
        role: Role::Standby,
        has_data: true,
        timeline: Timeline(3),
        lsn: END,
        replay_lsn: END,
        fits: G,
        streaming_from: from.map(name),
        receiver_age_ms: from.map(|_| 30),
        ..Database::default()
    });
    o
}

/// The local state of a standby during a failover.
pub fn local<'a>(cluster: &'a Cluster3, database: &'a Database, data: DataDir) -> Local<'a> {
    let running = database.process == ProcessState::Running;
    Local {
        view: cluster.view(),
        promised: Generation(4),
        lease_until: None,
        running,
        armed: None,
        fenced_below: Generation(4),
        crashed_at: None,
        data,
        database,
        upstream: None,
        sync: SyncSet::default(),
        admitted: false,
        fenced: None,
        not_streaming_since: None,
        hangs_since: None,
        checked_for: Generation(0),
        stopped_timeline: None,
        retry_at: 0,
        settings_differ: false,
        restarted_for: None,
        resting: false,
        timers: Default::default(),
        restored: None,
        conversion: None,
    }
}
