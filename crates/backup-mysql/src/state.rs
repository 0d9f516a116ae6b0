//! The sets of transactions that a [`Commit::state`](sempre_backup_log::Commit)
//! describes. The module is pure.
//!
//! | servers | state |
//! |---|---|
//! | MariaDB | `gtid_binlog_state`: `0-1-80,0-2-250` |
//! | MySQL | `gtid_executed` |
//! | Galera | the last GTID, the group's UUID and a fingerprint: `0-1-250@UUID:261` |

use sempre_backup_jobs::{Error, Result};
use sempre_model::Lsn;
use sempre_mysql::{
    Set,
    gtid::{DOMAIN, position},
};
use sempre_wire::my::binlog::Gtid;
use std::{collections::BTreeMap, fmt};

/// A set of transactions. Only the field of its flavour is used.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct State {
    /// MariaDB: the last sequence number by domain and server ID.
    ends: BTreeMap<(u32, u32), u64>,
    /// MySQL: the GTID set.
    pub set: Set,
}

/// The GTIDs of a state, without Galera's suffix.
pub(crate) fn gtids(state: &str) -> &str {
    state.split_once('@').map_or(state, |(gtids, _)| gtids)
}

/// Whether the first state has every transaction of the second.
pub(crate) fn contains(all: &str, part: &str) -> bool {
    State::parse(all).is_ok_and(|all| State::parse(part).is_ok_and(|part| all.contains(&part)))
}

impl State {
    /// Parses a state, or a single GTID.
    pub fn parse(state: &str) -> Result<Self> {
        let text = gtids(state);
        if text.contains(':') {
            return Ok(Self { set: text.parse().map_err(Error::engine)?, ..Self::default() });
        }
        let end = |gtid: &str| {
            let (domain, rest) = gtid.split_once('-')?;
            let (server, number) = rest.split_once('-')?;
            Some(((domain.parse().ok()?, server.parse().ok()?), number.parse().ok()?))
        };
        let each = text.split(',').map(str::trim).filter(|gtid| !gtid.is_empty());
        match each.map(end).collect() {
            Some(ends) => Ok(Self { ends, ..Self::default() }),
            None => Err(Error::Refused(format!("`{text}` is not a list of GTIDs"))),
        }
    }

    /// Adds a transaction.
    pub fn insert(&mut self, gtid: &Gtid) {
        match gtid {
            Gtid::Mariadb(domain, server, number) => {
                self.ends.insert((*domain, *server), *number);
            }
            Gtid::Mysql(server, number) => self.set.insert(server, *number),
        }
    }

    /// This set before `last` was added.
    pub fn before(mut self, last: &Gtid) -> Self {
        match *last {
            Gtid::Mariadb(domain, server, number) => {
                self.ends.remove(&(domain, server));
                let follows_other =
                    self.ends.iter().any(|((of, _), end)| *of == domain && end + 1 == number);
                if number > 1 && !follows_other {
                    self.ends.insert((domain, server), number - 1);
                }
            }
            Gtid::Mysql(ref server, number) => {
                self.set = self.set.without_after(server, number.saturating_sub(1));
            }
        }
        self
    }

    /// Whether the set has a transaction.
    pub fn has(&self, gtid: &Gtid) -> bool {
        match gtid {
            Gtid::Mariadb(domain, server, number) => {
                self.ends.get(&(*domain, *server)).is_some_and(|end| end >= number)
            }
            Gtid::Mysql(server, number) => {
                let mut intervals = self.set.intervals().get(server).into_iter().flatten();
                intervals.any(|(first, last)| (first..=last).contains(&number))
            }
        }
    }

    /// Whether this set has every transaction of `other`. In MariaDB the last transaction of each
    /// domain decides: each server ID belongs to one primary, so it implies all earlier ones.
    pub fn contains(&self, other: &State) -> bool {
        other.set.is_within(&self.set) && other.last().iter().all(|gtid| self.has(gtid))
    }

    /// MariaDB: the last transaction of each domain.
    pub fn last(&self) -> Vec<Gtid> {
        let mut last = BTreeMap::new();
        for (&(domain, server), &number) in &self.ends {
            let known = last.entry(domain).or_insert((number, server));
            *known = (number, server).max(*known);
        }
        let gtid = |(domain, (number, server))| Gtid::Mariadb(domain, server, number);
        last.into_iter().map(gtid).collect()
    }

    /// MariaDB: the last transaction of each domain, as `gtid_slave_pos` lists them.
    pub fn position(&self) -> String {
        self.last().iter().map(Gtid::to_string).collect::<Vec<_>>().join(",")
    }

    /// MariaDB: this state at the time when `position` had the last transaction of each domain.
    pub fn until(mut self, position: &State) -> Self {
        self.ends.retain(|(domain, _), number| {
            position.ends.iter().any(|((of, _), last)| of == domain && *number < *last)
        });
        self.ends.extend(&position.ends);
        self
    }

    /// MariaDB: the transactions of the main domain, and those of all others.
    pub fn split(self) -> (Self, Self) {
        let (main, others) = self.ends.into_iter().partition(|((domain, _), _)| *domain == DOMAIN);
        (Self { ends: main, ..Self::default() }, Self { ends: others, ..Self::default() })
    }

    /// The position as the cluster reports it.
    pub fn lsn(&self) -> Lsn {
        let main = self.ends.iter().filter(|((domain, _), _)| *domain == DOMAIN);
        position(main.map(|(_, number)| *number).max().unwrap_or_else(|| self.set.count()))
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // MariaDB takes the last GTID that is listed for a domain as its position.
        let mut ends: Vec<_> = self.ends.iter().collect();
        ends.sort_by_key(|((domain, _), number)| (*domain, **number));
        for (index, ((domain, server), number)) in ends.into_iter().enumerate() {
            write!(f, "{}{domain}-{server}-{number}", if index > 0 { "," } else { "" })?;
        }
        self.set.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UUID: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";

    #[test]
    fn state_lacks_transactions_that_a_failover_discarded() {
        let primary = "0-1-80,0-2-250";
        assert!(contains(primary, "0-1-80") && contains(primary, "0-1-80,0-2-81"));
        assert!(!contains(primary, "0-1-81"), "the new primary reused that number");
        assert!(!contains(primary, "0-1-80,5-1-1"));
        assert!(contains(primary, "") && contains("0-1-9@u:12", "0-1-8@u:11"));
        assert!(contains(&format!("{UUID}:1-9:t:1"), &format!("{UUID}:1-3:t:1")));
        assert!(!contains(&format!("{UUID}:1-7:9"), &format!("{UUID}:1-8")));
        assert!(!contains(primary, "0-1"));
    }

    #[test]
    fn until_drops_later_primaries_and_domains() {
        let state = State::parse("0-9-80,0-2-250,0-3-300,5-2-7,6-3-1").unwrap();
        let earlier = state.until(&State::parse("0-2-100,5-2-3").unwrap());
        assert_eq!(earlier.to_string(), "0-9-80,0-2-100,5-2-3");
        assert_eq!((earlier.position().as_str(), earlier.lsn()), ("0-2-100,5-2-3", position(100)));
    }

    #[test]
    fn insert_joins_intervals_in_any_order() {
        let mut state = State::default();
        [1, 3, 2, 4].iter().for_each(|number| state.insert(&Gtid::Mysql(UUID.into(), *number)));
        assert_eq!(state.to_string(), format!("{UUID}:1-4"));
    }
}
