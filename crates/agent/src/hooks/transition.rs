//! Decides which hook is due. This module does no I/O.
//!
//! The decision compares the database's current state with what the hooks were last told. There is
//! no queue, so a hook that waited for a slow one never reports a role that has ended.

use sempre_model::observation::{self, Database, ProcessState};
use serde::{Deserialize, Serialize};

/// The role of a database, as Patroni names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    Primary,
    Replica,
}

impl Role {
    pub fn name(self) -> &'static str {
        match self {
            Role::Primary => "primary",
            Role::Replica => "replica",
        }
    }
}

/// The current state of the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Server {
    /// The guard is not connected.
    Unknown,
    Down,
    /// The process runs. It has no role while it starts or is being promoted.
    Up {
        pid: i32,
        role: Option<Role>,
    },
}

impl Server {
    /// The state of a running process. Only a database that accepts writes counts as the primary.
    pub fn of(pid: i32, database: Option<&Database>, serves: bool) -> Self {
        let is_current =
            |d: &&Database| d.process == ProcessState::Running && d.pid == u32::try_from(pid).ok();
        let role = database.filter(is_current).and_then(|database| match database.role {
            observation::Role::Standby => Some(Role::Replica),
            observation::Role::Primary if serves => Some(Role::Primary),
            _ => None,
        });
        Server::Up { pid, role }
    }
}

/// One run of a hook.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Call {
    /// The key in the config file, which is also Patroni's name of the action.
    pub hook: &'static str,
    pub role: Role,
}

/// What the hooks were last told.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reported {
    /// The running process and its role.
    running: Option<(i32, Role)>,
    /// The role of the first start or of the last change.
    role: Option<Role>,
}

impl Reported {
    /// The next call, and the state after it.
    pub fn next(self, server: Server) -> Option<(Call, Self)> {
        let up = match server {
            Server::Unknown => return None,
            Server::Down => None,
            Server::Up { pid, role } => Some((pid, role)),
        };
        match (self.running, up) {
            (Some((old, role)), _) if up.is_none_or(|(pid, _)| pid != old) => {
                Some((Call { hook: "on_stop", role }, Self { running: None, ..self }))
            }
            (None, Some((pid, Some(role)))) => {
                let next = Self { running: Some((pid, role)), role: self.role.or(Some(role)) };
                Some((Call { hook: "on_start", role }, next))
            }
            (Some(_), Some((pid, Some(role)))) if self.role != Some(role) => {
                let next = Self { running: Some((pid, role)), role: Some(role) };
                Some((Call { hook: "on_role_change", role }, next))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Role::*, Server::*, *};

    fn calls(states: &[Server]) -> String {
        let (mut reported, mut calls) = (Reported::default(), Vec::new());
        for state in states {
            while let Some((call, next)) = reported.next(*state) {
                calls.push(format!("{} {}", call.hook, call.role.name()));
                reported = next;
            }
        }
        calls.join(", ")
    }

    #[test]
    fn each_transition_is_reported_once() {
        let up = |pid, role| Up { pid, role: Some(role) };
        let busy = |pid| Up { pid, role: None };
        for (states, expected) in [
            (&[Down, busy(1), Down][..], ""),
            (&[busy(1), up(1, Primary), Unknown, busy(1), up(1, Primary)], "on_start primary"),
            (
                &[up(1, Replica), busy(1), up(1, Primary)],
                "on_start replica, on_role_change primary",
            ),
            (&[up(1, Primary), busy(2)], "on_start primary, on_stop primary"),
            (
                &[up(1, Replica), up(2, Replica)],
                "on_start replica, on_stop replica, on_start replica",
            ),
            (
                &[up(1, Primary), Down, up(2, Replica), Down],
                "on_start primary, on_stop primary, on_start replica, on_role_change replica, on_stop replica",
            ),
        ] {
            assert_eq!(calls(states), expected, "{states:?}");
        }
    }

    #[test]
    fn state_of_each_release_keeps_every_field() {
        sempre_test_support::released::assert_state_file::<Reported>("f1aa77d5", "hooks");
    }
}
