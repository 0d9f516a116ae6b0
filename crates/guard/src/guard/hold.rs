//! Holds and releases the lease of the running database.

use super::{Guard, refuse};
use crate::{
    database::Database,
    protocol::{Hold, Lease, Refusal, RefusalCode},
};
use sempre_model::Generation;

impl Guard {
    pub(super) fn hold(&mut self, generation: Generation, hold: Hold) -> Result<(), Refusal> {
        let database = self.running()?;
        if database.lease.is_none_or(|lease| lease.generation != generation) {
            let why = format!("the database is not the primary of generation {generation}");
            return refuse(RefusalCode::WrongGeneration, why);
        }
        database.hold = Some(hold);
        self.share_deadline();
        self.disk.log(format!("holding the lease of generation {generation}: {hold:?}"));
        Ok(())
    }

    /// A lease that has ended is refused, because the database would be killed immediately.
    pub(super) fn release(&mut self, lease: Lease) -> Result<(), Refusal> {
        self.check_lease(lease)?;
        self.renew(lease)?;
        self.running()?.hold = None;
        self.share_deadline();
        self.disk.log("the hold of the lease is released");
        Ok(())
    }

    /// Tells the guard's supervisor when the database must be dead.
    pub(super) fn share_deadline(&self) {
        self.shared.set(self.database.as_ref().and_then(Database::deadline));
    }
}
