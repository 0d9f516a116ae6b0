//! The interface through which the REST server calls the agent.

use crate::{
    action::{Action, Done},
    backup::{BackupRequest, Browsed},
    clients::ClientView,
    codes::ActionError,
    compare::{CompareReport, CompareRequest},
    plan::{PlanReport, PlanReports},
    scrub::{ScrubRequest, ScrubsStarted},
    site::{SiteAnswer, SiteRequest},
    snapshot::{PoolView, Snapshot},
    upgrade::{UpgradeRequest, UpgradeState},
};
use sempre_model::{
    backup::browse::BrowseRequest,
    replay::{Claim, Declaration, SequenceValue},
};
use std::{sync::Arc, time::Duration};

/// User, database, and whether it is a physical replication connection.
pub type Login<'a> = (&'a str, &'a str, bool);

/// The agent operations that the REST server uses.
#[async_trait::async_trait]
pub trait Backend: Send + Sync + 'static {
    /// The agent's current state. It is called for every request, so it must be cheap and must not
    /// block.
    fn snapshot(&self) -> Snapshot;

    /// The statistics of this member's pools. They are slower to collect, so only metrics use them.
    fn pools(&self) -> Vec<PoolView>;

    /// The clients of this member's routed ports.
    fn clients(&self) -> Vec<ClientView>;

    /// The `pg_hba.conf` rules of this member that match `login`, or all rules.
    async fn access(&self, login: Option<Login<'_>>) -> serde_json::Value;

    /// Executes an operator's action. It returns when the change is committed to the cluster state
    /// or, for other actions, when the action is complete. Any member accepts it and forwards it if
    /// necessary.
    async fn act(&self, action: Action) -> Result<Done, ActionError>;

    /// Adds an entry to the audit log. It must not block.
    fn audit(&self, entry: crate::audit::AuditEntry);

    /// This member's copy of the audit log.
    fn audit_log(&self) -> Arc<crate::audit::AuditLog>;

    /// This member's config file and logs, for a support bundle.
    async fn support_files(&self) -> crate::support::LocalFiles;

    /// The samples of the last day, oldest first.
    fn usage(&self) -> Vec<crate::usage::Sample>;

    /// The interrupted transactions of all members since this time. It asks the other members.
    async fn replays(&self, since_unix_ms: u64) -> crate::replays::Replays;

    /// This member's newest search for mistakes or restore of a table.
    fn undo_state(&self) -> crate::undo::UndoState;

    /// Executes a backup request.
    async fn backups(&self, request: BackupRequest) -> Result<serde_json::Value, ActionError>;

    /// Lists a directory of a file snapshot, or reads a file.
    async fn browse(&self, request: BrowseRequest) -> Result<Browsed, ActionError>;

    /// Executes a step of a major upgrade.
    async fn upgrade(&self, request: UpgradeRequest) -> Result<UpgradeState, ActionError>;

    /// Executes a request about the pair of sites.
    async fn site(&self, request: SiteRequest) -> Result<SiteAnswer, ActionError>;

    /// Starts or polls a comparison of the members' data.
    async fn compare(&self, request: CompareRequest) -> Result<CompareReport, ActionError>;

    /// Starts a scrub on members.
    async fn scrub(&self, request: ScrubRequest) -> Result<ScrubsStarted, ActionError>;

    /// The reports of recovery plans that this member has.
    fn plan_reports(&self) -> Arc<PlanReports>;

    /// Stores the report of a recovery plan on this member.
    async fn add_plan_report(&self, report: PlanReport) -> Result<(), ActionError>;

    /// Returns the routing table when its version exceeds `after`, or the current table after
    /// `wait`. `warming` means that the caller is still opening connections to a switchover target.
    /// `router` is the caller's ID, or 0 if it is not a router and applies no table.
    async fn route(
        &self,
        after: u64,
        wait: Duration,
        warming: bool,
        router: u64,
    ) -> serde_json::Value;

    /// Takes the database ports that a standalone router does not reach, and whether it sent a valid
    /// token.
    fn note_closed_ports(
        &self,
        _router: u64,
        _has_token: bool,
        _closed: Vec<sempre_model::readiness::ClosedPort>,
    ) {
    }

    /// Whether this member is currently the primary of `generation`, holds the lease and accepts
    /// clients.
    fn verify_route(&self, generation: u64) -> bool;

    /// Like [`Backend::verify_route`], but a new primary first waits for the declared replays.
    async fn admits_client(&self, generation: u64) -> bool {
        self.verify_route(generation)
    }

    /// Takes a standalone router's notice of its replays.
    fn declare_replays(&self, _declaration: Declaration) {}

    /// Whether a replay that has ended on this member came before all other work.
    async fn confirms_replay(&self, _claim: &Claim) -> bool {
        false
    }

    /// Whether this member, the current primary, has the MariaDB or MySQL transaction with the
    /// commit marker `trace`. Its COMMIT was sent to the primary of `generation`, `age` ago. `None`
    /// if unknown.
    async fn has_committed(&self, trace: u128, generation: u64, age: Duration) -> Option<bool>;

    /// Whether this PostgreSQL backend is waiting for synchronous standbys. `None` if unknown.
    async fn waits_for_standbys(&self, process: u32) -> Option<bool>;

    /// Whether this member, the next primary, is certain never to issue this value.
    fn is_reserved(&self, _value: &SequenceValue) -> bool {
        false
    }

    /// The value to store for a parameter from Patroni's configuration, or the reason to ignore it.
    fn patroni_parameter(&self, name: &str, value: &str) -> Result<String, String>;
}
