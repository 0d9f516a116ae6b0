//! The simulated guard, which enforces lease deadlines.

use crate::{
    clock::MS,
    database::Running,
    event::What,
    world::{Guard, World},
};
use sempre_model::{Generation, guard::LastExit};

/// The exit of a server process.
pub(crate) fn exit(pid: i32, asked_for: bool) -> LastExit {
    LastExit { pid, at: Default::default(), code: None, signal: None, asked_for, by_lease: false }
}

impl Guard {
    /// The end of the lease or of its hold, whichever is later.
    pub fn deadline(&self) -> Option<u64> {
        self.armed.map(|(_, deadline)| deadline.max(self.held_until.unwrap_or(0)))
    }
}

impl World {
    /// A renewed deadline. An earlier one, or one of another generation, changes nothing.
    pub fn on_extend(&mut self, m: usize, generation: Generation, until: u64) {
        let machine = &mut self.members[m];
        let Some((armed, deadline)) = machine.guard.armed.as_mut() else { return };
        if !machine.guard.up || *armed != generation || until <= *deadline {
            return;
        }
        *deadline = until;
        let at = machine.clock.real(until);
        self.at_real(at, m, What::Deadline);
    }

    /// Runs first at every wake-up. If the lease has ended, kills the database, which completes
    /// well within the lease margin.
    pub fn on_deadline(&mut self, m: usize) {
        let now = self.clock(m);
        let machine = &self.members[m];
        let over = machine.guard.deadline().is_some_and(|deadline| now >= deadline);
        if machine.guard.up && over && machine.db.running != Running::Down {
            let life = machine.db.life;
            let delay = self.rng.range(0, 20) * MS;
            self.at(delay, m, What::Killed { life });
        }
    }

    /// The kill after the end of the lease takes effect.
    pub fn on_killed(&mut self, m: usize, life: u64) {
        if self.members[m].db.life != life {
            return;
        }
        self.database_ends(m, true, "killed by its guard");
        if let Some(exit) = &mut self.members[m].guard.last_exit {
            exit.by_lease = true;
        }
        self.act(m);
    }
}
