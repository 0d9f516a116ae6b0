//! The state of one request: its caller, the checks of its role, and its entries in the audit log.

use super::{
    ACTIONS_MAX, Connection, Gateway,
    auth::{self, Anonymous},
    response::{REJECTED, overloaded},
    v1,
};
use crate::{
    Action, ActionError, Backend, BackupRequest, Done, Snapshot,
    access::{Caller, Guarded, secrets},
    audit::{AuditEntry, AuditResult, CONFIGURATION_READ, parts, shortened},
    codes,
};
use sempre_model::access::Role;
use std::{ops::Deref, sync::Arc};

/// Access to the agent on behalf of one caller.
#[derive(Clone)]
pub struct Permit {
    pub(super) gateway: Gateway,
    pub(super) connection: Connection,
    pub(super) caller: Result<Caller, Anonymous>,
}

impl Deref for Permit {
    type Target = Gateway;

    fn deref(&self) -> &Gateway {
        &self.gateway
    }
}

/// An entry that is logged when it is dropped, which also happens if its caller disconnects.
struct Pending<'a> {
    backend: &'a dyn Backend,
    entry: AuditEntry,
    text: String,
    is_repeated: bool,
}

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        let AuditEntry { name, request, result, .. } = &self.entry;
        let is_same =
            |it: &AuditEntry| (&it.name, &it.request, &it.result) == (name, request, result);
        if !self.is_repeated || !self.backend.audit_log().entries.iter().any(is_same) {
            for request in parts(&self.text) {
                self.backend.audit(AuditEntry { request, ..self.entry.clone() });
            }
        }
    }
}

impl Gateway {
    /// Identifies the caller of a request. A token counts only where the connection may carry it.
    pub fn permit(&self, connection: &Connection, token: Option<&str>) -> Permit {
        let caller = match token {
            Some(_) if !connection.may_write => Err(Anonymous::Unencrypted),
            _ => auth::identify(&self.backend.snapshot(), token),
        };
        Permit { gateway: self.clone(), connection: connection.clone(), caller }
    }
}

impl Permit {
    /// The holder of the request's token, if that is valid.
    pub fn caller(&self) -> Option<&Caller> {
        self.caller.as_ref().ok()
    }

    /// Whether the caller has at least this role.
    pub fn has(&self, role: Role) -> bool {
        self.caller().is_some_and(|caller| caller.role >= role)
    }

    /// Whether the caller may read more than health checks and metrics.
    pub fn may_read(&self) -> bool {
        self.caller.is_ok() || !self.backend.snapshot().record.policy.restrict_anonymous_reads
    }

    fn entry(&self, request: &str, result: AuditResult) -> AuditEntry {
        let snapshot = self.backend.snapshot();
        let name = match &self.caller {
            Ok(Caller { name, .. }) | Err(Anonymous::Expired(name)) => Some(name.clone()),
            Err(_) => None,
        };
        AuditEntry {
            at_unix_ms: snapshot.now_unix_ms,
            member: snapshot.me,
            seq: 0,
            name,
            role: self.caller().map(|caller| caller.role),
            address: self.connection.from.to_canonical(),
            request: shortened(request),
            result,
            why: None,
        }
    }

    /// Logs a refusal, and returns its error.
    pub fn refuse(&self, request: &str, error: ActionError) -> ActionError {
        let why = Some(shortened(&error.why));
        self.backend.audit(AuditEntry { why, ..self.entry(request, AuditResult::Refused) });
        error
    }

    /// Refuses a caller who lacks `role`.
    pub fn require(&self, role: Role, request: &str) -> Result<(), ActionError> {
        let unauthorised = |why| codes::UNAUTHORISED.error(REJECTED, why);
        let error = match &self.caller {
            Ok(caller) if caller.role >= role => return Ok(()),
            Ok(Caller { name, role: has }) => codes::FORBIDDEN.error(
                REJECTED,
                format!("it needs the role {role}, and {name} has the role {has}"),
            ),
            Err(_) if self.backend.snapshot().record.cluster.is_none() => {
                let why = "this member has no cluster state yet";
                return Err(codes::NOT_INITIALISED.error(REJECTED, why));
            }
            Err(Anonymous::NoToken) => unauthorised("it has no token"),
            Err(Anonymous::UnknownToken) => unauthorised("its token is not valid for this cluster"),
            Err(Anonymous::Expired(_)) => {
                unauthorised("its token has expired").next("Ask an admin for a new token.")
            }
            Err(Anonymous::Unencrypted) => unencrypted(),
        };
        Err(self.refuse(request, error))
    }

    /// Refuses an unencrypted request from another host, whatever `[rest] tls` allows.
    pub fn require_privacy(&self, request: &str) -> Result<(), ActionError> {
        if self.connection.is_private() { Ok(()) } else { Err(self.refuse(request, unencrypted())) }
    }

    /// Runs `work` if the caller may send `request`, subject to [`ACTIONS_MAX`], and logs the result.
    pub(crate) async fn execute<R: Guarded, T, F: Future<Output = Result<T, ActionError>>>(
        &self,
        request: R,
        work: impl FnOnce(R) -> F,
    ) -> Result<T, ActionError> {
        let state = self.backend.snapshot().record;
        let text = request.describe(&state);
        self.require(request.role(&state), &text).map_err(|error| {
            match request.restricted_setting(&state) {
                Some(name) if self.has(Role::Operator) => {
                    error.next(format!("Ask an admin to change `{}`.", shortened(&name)))
                }
                _ => error,
            }
        })?;
        let _slot = self.actions.try_acquire().map_err(|_| overloaded("actions", ACTIONS_MAX))?;
        if request.is_routine() {
            return work(request).await;
        }
        let (entry, is_repeated) = (self.entry(&text, AuditResult::Unknown), request.is_repeated());
        let mut pending = Pending { backend: &*self.backend, entry, text, is_repeated };
        let result = work(request).await;
        let code = result.as_ref().err().map(|error| error.code);
        // The error's own text may quote a secret of the request.
        pending.entry.why = code.map(|code| format!("{} ({code})", code.entry().title));
        pending.entry.result = match code {
            None => AuditResult::Ok,
            Some(codes::TIMED_OUT) => AuditResult::Unknown,
            Some(_) => AuditResult::Failed,
        };
        result
    }

    pub(crate) async fn act(&self, action: Action) -> Result<Done, ActionError> {
        let work = |mut action| async move {
            secrets::unmask(&self.backend.snapshot().record, &mut action)?;
            self.backend.act(action).await
        };
        self.execute(action, work).await
    }

    /// Validates and executes an action, and returns a description of its result.
    pub async fn submit(&self, action: Action) -> Result<String, ActionError> {
        v1::do_all(self, vec![action]).await
    }

    /// Executes a backup request.
    pub async fn backups(&self, request: BackupRequest) -> Result<serde_json::Value, ActionError> {
        self.execute(request, |request| self.backend.backups(request)).await
    }

    /// Lists a directory of a file snapshot, or reads a file.
    pub async fn browse(
        &self,
        request: sempre_model::backup::browse::BrowseRequest,
    ) -> Result<crate::backup::Browsed, ActionError> {
        self.require_privacy("backup files")?;
        self.execute(request, |request| self.backend.browse(request)).await
    }

    /// The snapshot with the parameters and rules that the caller may see.
    pub(crate) fn visible_configuration(&self) -> Snapshot {
        let mut snapshot = self.backend.snapshot();
        match secrets::masked_state(&snapshot.record) {
            Some(_) if self.has(Role::Admin) => {
                self.backend.audit(self.entry(CONFIGURATION_READ, AuditResult::Ok));
            }
            Some(masked) => snapshot.record = Arc::new(masked),
            None => {}
        }
        snapshot
    }
}

fn unencrypted() -> ActionError {
    codes::CLEAR_TEXT.error(REJECTED, "it needs a token, and came from another host without TLS")
}
