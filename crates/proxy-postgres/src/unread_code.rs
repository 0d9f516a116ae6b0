//! Stored code that a session may have run since its state was last read.
//!
//! A lost server cannot be asked what that code has left. The session therefore ends if one of its
//! statements can reach code that changes a session, according to [`Routines`]. The code may have
//! changed since the pool read it, so it is checked again before such a session migrates.

use crate::{
    exchange::Exchange, server_connection::ServerConnection, session::Session,
    session_state::RestoreError,
};
use sempre_wire::pg::{
    Side,
    state::{Effects, ROUTINES_QUERY, RoutineRows, Routines, Suspicion, VERSION_QUERY},
    write,
};
use std::{collections::BTreeSet, sync::Arc};
use tokio::time::Instant;

/// The bytes of statements that are kept until a new pool has read the stored code.
const TEXTS_MAX: usize = 16 * 1024;

/// See the module.
#[derive(Default)]
pub(crate) struct UnreadCode {
    /// The code against which statements are checked. None: no statement needs another check.
    routines: Option<Arc<Routines>>,
    /// The statements, if that code was not read yet and they fit.
    texts: Option<Vec<u8>>,
    suspicion: Suspicion,
    /// [`Routines::defaults`] at the login, or as soon afterwards as it was known.
    defaults: Option<i64>,
    /// A statement was sent after the latest state query.
    is_overtaken: bool,
    /// When the server was lost with such statements.
    lost: Option<Instant>,
}

impl UnreadCode {
    pub fn at_login(routines: &Routines) -> Self {
        Self { defaults: routines.defaults(), ..Self::default() }
    }

    /// Whether [`Self::add_text`] has any effect.
    pub fn needs_text(&self) -> bool {
        self.texts.is_some() || self.routines.as_ref().is_some_and(|known| known.has_objects())
    }

    /// Notes the text of a statement.
    pub fn add_text(&mut self, text: &[u8]) {
        if let Some(routines) = &self.routines
            && routines.has_objects()
        {
            routines.suspect_text(text, &mut self.suspicion);
        }
        self.texts.take_if(|texts| texts.len() + text.len() > TEXTS_MAX);
        if let Some(texts) = &mut self.texts {
            texts.extend_from_slice(text);
            texts.push(b';');
        }
    }

    /// Whether the stored code should be read before the statements no longer fit.
    pub fn is_filling(&self) -> bool {
        self.texts.as_ref().is_some_and(|texts| texts.len() > TEXTS_MAX * 3 / 4)
    }

    /// Notes the functions that a statement calls.
    pub fn add_calls(&mut self, routines: &Routines, called: &BTreeSet<String>) {
        routines.suspect_calls(called, &mut self.suspicion);
    }

    pub fn query_sent(&mut self) {
        self.is_overtaken = false;
    }

    /// Checks the statements against the `current` code. `called`: the session's functions.
    pub fn check(&mut self, current: &Arc<Routines>, called: &BTreeSet<String>) {
        let texts = self.texts.take();
        if let Some(earlier) = self.routines.take()
            && earlier.version != current.version
        {
            current.suspect_changes(&earlier, called, texts.as_deref(), &mut self.suspicion);
        }
        self.routines = self.is_overtaken.then(|| current.clone());
    }

    /// Notes that the state query has succeeded.
    pub fn state_read(&mut self) {
        if !self.is_overtaken {
            self.suspicion.readable = None;
        }
    }

    pub fn server_lost(&mut self) {
        self.lost = self.routines.as_ref().map(|_| Instant::now());
    }

    /// The state that the code may have left.
    pub fn state(&self) -> Option<&str> {
        self.suspicion.unreadable.as_deref().or(self.suspicion.readable.as_deref())
    }
}

impl Session<'_> {
    /// Notes that a statement is sent. Returns false if it cannot leave state that is never read.
    pub(crate) fn note_statement(&mut self) -> bool {
        if !self.changes.has_run_code() || !self.can_check_state() {
            return false;
        }
        self.changes.code.is_overtaken = true;
        if self.changes.code.routines.is_none() {
            let routines = self.pool.pool.routines();
            if routines.version.is_empty() {
                self.changes.code.texts = Some(Vec::new());
            }
            let code = &mut self.changes.code;
            code.defaults = code.defaults.or(routines.defaults());
            code.routines = Some(routines);
        }
        true
    }

    /// Notes an SQL `EXECUTE`, which may run any statement that `PREPARE` has made.
    pub(crate) fn note_execute(&mut self) {
        let code = &mut self.changes.code;
        let Some(routines) = code.routines.clone() else { return };
        let mut effects = Effects::default();
        for text in self.state.prepared_texts() {
            code.add_text(text);
            if routines.has_routines() {
                effects.read(text, &[]);
            }
        }
        code.add_calls(&routines, &effects.called);
    }

    /// Checks on a new server whether the unread statements of a lost one may have left state.
    pub(crate) async fn check_unread_code(
        &mut self,
        link: &mut ServerConnection,
    ) -> Result<(), RestoreError> {
        match self.changes.code.lost.filter(|_| !self.lends()) {
            Some(lost) => Box::pin(self.check_code_after(lost, link)).await,
            None => Ok(()),
        }
    }

    async fn check_code_after(
        &mut self,
        lost: Instant,
        link: &mut ServerConnection,
    ) -> Result<(), RestoreError> {
        let pool = &self.pool.pool;
        // The sessions of a pool lose their server together, and the first one reads for all.
        let mut checked = pool.checked_after_loss.lock().await;
        if checked.is_none_or(|at| at < lost) {
            let began = Instant::now();
            if ask(link, VERSION_QUERY).await?.version() != Some(pool.routines().version.as_str()) {
                let rows = ask(link, ROUTINES_QUERY).await?;
                pool.set_routines(rows.finish());
            }
            *checked = Some(began);
        }
        drop(checked);
        let (current, code) = (pool.routines(), &mut self.changes.code);
        code.check(&current, &self.state.effects.called);
        if let Some(state) = code.state() {
            return Err(RestoreError::Unread(state.to_owned()));
        }
        if !self.state.was_read()
            && code.defaults.is_some_and(|was| current.defaults() != Some(was))
        {
            let state = "defaults of its role or database that have changed since its login";
            return Err(RestoreError::Unread(state.to_owned()));
        }
        code.lost = None;
        Ok(())
    }
}

async fn ask(link: &mut ServerConnection, query: &[u8]) -> Result<RoutineRows, RestoreError> {
    let mut request = Vec::new();
    write::query(&mut request, query);
    let mut exchange =
        Exchange::new(&mut link.stream, Side::Backend, std::mem::take(&mut link.kept));
    let answers = exchange.ask(&request, 1).await?;
    link.kept = exchange.rest();
    if let Some((_, _, message)) = answers.errors.first() {
        return Err(RestoreError::Unread(format!("state that could not be read ({message})")));
    }
    let mut rows = RoutineRows::default();
    for row in &answers.rows {
        if let [Some(kind), Some(name), Some(value)] = row.as_slice() {
            rows.take([kind.as_bytes(), name.as_bytes(), value.as_bytes()]);
        }
    }
    Ok(rows)
}
