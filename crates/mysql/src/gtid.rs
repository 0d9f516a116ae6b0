//! Maps GTIDs to timelines and positions.
//!
//! In MariaDB, `0-3-250` is transaction 250 of domain 0, written by the server with id 3. Sequence
//! numbers continue across a change of primary. The primary of generation 3 uses server id 3, so
//! the id serves as a timeline. A server keeps the last sequence number of each id, which is where
//! that timeline ended. MySQL has unordered GTID sets instead, in which marker transactions hold
//! the same information ([`Set`]).

use crate::{Error, Result, Set};
use sempre_model::{Lsn, Timeline};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    str::FromStr,
};

/// The GTID domain of all transactions.
pub const DOMAIN: u32 = 0;
/// The lowest server id of a standby. Standbys should originate no transactions.
pub const STANDBY_IDS: u32 = 1 << 31;
/// Each transaction advances the position by this much, because lag limits are in bytes.
const TRANSACTION_BYTES: u64 = 4096;

/// The position of a transaction.
pub fn position(sequence: u64) -> Lsn {
    Lsn(sequence.saturating_mul(TRANSACTION_BYTES))
}

/// The last transaction up to a position.
pub fn sequence(position: Lsn) -> u64 {
    position.0 / TRANSACTION_BYTES
}

/// The end of each timeline: `gtid_binlog_state`, or MySQL's `gtid_executed`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    ends: BTreeMap<u32, u64>,
    /// The last sequence numbers in other domains, by domain and server id. sempre does not write
    /// there, but an administrator can.
    other_domains: BTreeMap<(u32, u32), u64>,
    /// MySQL's GTID set; empty for MariaDB.
    set: Set,
}

impl History {
    /// The newest timeline, and the last transaction on it.
    pub fn end(&self) -> (Timeline, Lsn) {
        let last = self.last();
        last.map_or((Timeline(0), Lsn(0)), |(id, seq)| (Timeline(id), position(seq)))
    }

    /// The position of a Group Replication member. The member with the highest position has every
    /// acknowledged transaction.
    ///
    /// The group numbers transactions in order, but a member writes its own transactions in any
    /// order: it may have 102 without 101. Then 101 was its own, because a remote transaction is
    /// written before the next one is processed. No client saw 101 commit, because only the
    /// originating member acknowledges it. So the highest number decides, not the count. A tie goes
    /// to the member with fewer gaps, since the other was still in recovery.
    pub fn stand(&self) -> Lsn {
        let (last, missing) = self.set.reach();
        Lsn(position(last).0.saturating_sub(missing.min(TRANSACTION_BYTES - 1)))
    }

    fn last(&self) -> Option<(u32, u64)> {
        self.ends.iter().map(|(id, seq)| (*id, *seq)).max_by_key(|(_, seq)| *seq)
    }

    /// Whether `other` contains this history. MariaDB's main domain is not compared, because the
    /// servers refuse replication if it has diverged.
    pub fn is_within(&self, other: &History) -> bool {
        self.set.is_within(&other.set) && self.other_domains_beyond(other).next().is_none()
    }

    /// Whether a server with this history has come as far as `other` in the same log.
    pub fn has_reached(&self, other: &History) -> bool {
        other.set.is_within(&self.set) && self.count() >= other.count()
    }

    /// Like [`History::has_reached`], in every domain.
    pub fn has_all(&self, other: &History) -> bool {
        self.has_reached(other) && self.count_in_other_domains() >= other.count_in_other_domains()
    }

    /// MySQL's GTID set.
    pub fn set(&self) -> &Set {
        &self.set
    }

    /// MariaDB: the sum of the last sequence numbers outside [`DOMAIN`].
    pub fn count_in_other_domains(&self) -> u64 {
        let others = self.last_numbers().into_iter().filter(|(domain, _)| *domain != DOMAIN);
        others.map(|(_, last)| last).fold(0, u64::saturating_add)
    }

    /// Like [`History::beyond`], but lists only the additional part of a MySQL set.
    pub(crate) fn errant_beyond(&self, kept: &History) -> String {
        match self.set.count() {
            0 => self.beyond(kept),
            _ => self.set.without(&kept.set).to_string(),
        }
    }

    /// The transactions outside [`DOMAIN`] that `other` lacks.
    fn other_domains_beyond<'a>(&'a self, other: &'a History) -> impl Iterator<Item = String> + 'a {
        let lacks = |place, seq: &u64| other.other_domains.get(place).is_none_or(|end| end < seq);
        let own = self.other_domains.iter().filter(move |(place, seq)| lacks(*place, seq));
        own.map(|((domain, id), seq)| format!("{domain}-{id}-{seq}"))
    }

    /// Whether this MariaDB history has the transaction `domain-id-sequence`.
    pub(crate) fn contains(&self, domain: u32, id: u32, sequence: u64) -> bool {
        let end = match domain {
            DOMAIN => self.ends.get(&id),
            _ => self.other_domains.get(&(domain, id)),
        };
        end.is_some_and(|end| sequence <= *end)
    }

    /// The union of two MariaDB histories.
    pub(crate) fn with(mut self, other: &History) -> Self {
        for (id, seq) in &other.ends {
            let end = self.ends.entry(*id).or_default();
            *end = (*seq).max(*end);
        }
        for (place, seq) in &other.other_domains {
            let end = self.other_domains.entry(*place).or_default();
            *end = (*seq).max(*end);
        }
        self
    }

    /// The last GTIDs outside [`DOMAIN`]; empty if there are none.
    pub(crate) fn other_domains(&self) -> String {
        let gtids =
            self.other_domains.iter().map(|((domain, id), seq)| format!("{domain}-{id}-{seq}"));
        gtids.collect::<Vec<_>>().join(",")
    }

    /// The transactions that `other` lacks, judged by sequence numbers; empty if there are none.
    pub fn beyond(&self, other: &History) -> String {
        if self.set != Set::default() {
            return if self.is_within(other) { String::new() } else { self.to_string() };
        }
        let own =
            self.ends.iter().filter(|(id, seq)| other.ends.get(id).is_none_or(|end| end < *seq));
        let own = own.map(|(id, seq)| format!("{DOMAIN}-{id}-{seq}"));
        own.chain(self.other_domains_beyond(other)).collect::<Vec<_>>().join(",")
    }

    /// The timeline after which a cluster's first generation starts, if its first server has this
    /// history.
    pub fn first_timeline(&self) -> Result<Timeline> {
        if !self.other_domains.is_empty() {
            let other_domains = self.other_domains();
            return Err(Error::InvalidState(format!(
                "the server has transactions in another GTID domain ({other_domains}), but sempre \
                 supports only domain {DOMAIN}; run `RESET MASTER` on it to clear the GTID state \
                 (its replicas must then be cloned again)"
            )));
        }
        let highest = self.ends.keys().max().copied().unwrap_or_default();
        if highest >= STANDBY_IDS {
            return Err(Error::InvalidState(format!(
                "the server has transactions with server id {highest}, but a primary's id must be \
                 below {STANDBY_IDS}; run `RESET MASTER` on it to clear the GTID state (its \
                 replicas must then be cloned again)"
            )));
        }
        // Later timelines must not reuse a server id.
        let newest = self.end().0;
        Ok(self.ancestors().into_iter().map(|(t, _)| Timeline(t.0 + 1)).fold(newest, Timeline::max))
    }

    /// See [`Set::last_of`].
    pub(crate) fn last_of(&self, server: &str) -> u64 {
        self.set.last_of(server)
    }

    /// The number of transactions on all timelines.
    pub(crate) fn count(&self) -> u64 {
        self.last().map_or(0, |(_, seq)| seq)
    }

    /// The number of transactions in all domains, without MySQL's marker transactions.
    pub fn commits(&self) -> u64 {
        match self.set.count() {
            0 => self.count().saturating_add(self.count_in_other_domains()),
            all => all - self.set.markers(),
        }
    }

    /// The GTID of the last transaction; empty if there is none.
    pub fn last_gtid(&self) -> String {
        self.last().map_or(String::new(), |(id, seq)| format!("{DOMAIN}-{id}-{seq}"))
    }

    /// The last sequence number in each domain, regardless of server id.
    pub(crate) fn last_numbers(&self) -> BTreeMap<u32, u64> {
        let ours = self.last().map(|(_, seq)| (DOMAIN, seq));
        let other_domains = self.other_domains.iter().map(|((domain, _), seq)| (*domain, *seq));
        let mut last: BTreeMap<u32, u64> = BTreeMap::new();
        for (domain, seq) in ours.into_iter().chain(other_domains) {
            let known = last.entry(domain).or_default();
            *known = seq.max(*known);
        }
        last
    }

    /// MariaDB: the last GTID from a primary, if errant transactions follow it.
    pub fn last_before_errant(&self) -> Option<String> {
        let primaries = self.ends.iter().filter(|(id, _)| **id < STANDBY_IDS);
        let (id, seq) = primaries.max_by_key(|(_, seq)| **seq)?;
        let other_domains = self.other_domains.keys().any(|(_, id)| *id >= STANDBY_IDS);
        (other_domains || self.last()?.0 >= STANDBY_IDS).then(|| format!("{DOMAIN}-{id}-{seq}"))
    }

    /// MariaDB: this history without errant transactions.
    pub fn without_errant(mut self) -> Self {
        self.ends.retain(|id, _| *id < STANDBY_IDS);
        self.other_domains.retain(|(_, id), _| *id < STANDBY_IDS);
        self
    }

    /// MySQL: see [`Set::without_after`].
    pub(crate) fn without_after(self, server: &str, last: u64) -> Self {
        self.set.without_after(server, last).into()
    }

    /// The server ids of errant transactions.
    pub(crate) fn standbys(&self) -> BTreeSet<u32> {
        let other_domains = self.other_domains.keys().map(|(_, id)| id);
        let all = self.ends.keys().chain(other_domains).copied();
        all.filter(|id| *id >= STANDBY_IDS).collect()
    }

    /// The older timelines, each with its last transaction.
    pub fn ancestors(&self) -> Vec<(Timeline, Lsn)> {
        let newest = self.last().map(|(id, _)| id);
        let older = self.ends.iter().filter(|(id, _)| Some(**id) != newest);
        older.map(|(id, seq)| (Timeline(*id), position(*seq))).collect()
    }

    /// This history at the time when `gtid` was the last transaction.
    pub fn until(&self, gtid: &History) -> Self {
        let Some((id, seq)) = gtid.last() else { return Self::default() };
        let before = self.ends.iter().filter(|(_, end)| **end < seq).map(|(id, end)| (*id, *end));
        let ends = before.chain([(id, seq)]).collect();
        let (last, mut other_domains) = (gtid.last_numbers(), self.other_domains.clone());
        other_domains.retain(|(domain, _), end| last.get(domain).is_some_and(|last| *end < *last));
        other_domains.extend(&gtid.other_domains);
        Self { ends, other_domains, set: Set::default() }
    }

    /// MariaDB: the last GTID of each domain, and the errant ones. An adopted server may not know
    /// where the earlier timelines ended.
    pub(crate) fn without_ancestors(mut self) -> Self {
        let last = self.last_numbers();
        let stays = |domain, id, end| id >= STANDBY_IDS || last.get(&domain) == Some(&end);
        self.ends.retain(|id, end| stays(DOMAIN, *id, *end));
        self.other_domains.retain(|(domain, id), end| stays(*domain, *id, *end));
        self
    }
}

impl From<Set> for History {
    fn from(set: Set) -> Self {
        Self { ends: set.ends(), other_domains: BTreeMap::new(), set }
    }
}

impl FromStr for History {
    type Err = Error;

    /// Parses GTIDs separated by commas or newlines.
    fn from_str(text: &str) -> Result<Self> {
        if text.contains(':') {
            return Ok(text.parse::<Set>()?.into());
        }
        let mut found = Self::default();
        for gtid in text.split([',', '\n']).map(str::trim).filter(|gtid| !gtid.is_empty()) {
            let bad = || Error::Connection(format!("`{gtid}` is not a valid GTID"));
            let mut parts = gtid.split('-');
            let mut number = || parts.next().and_then(|part| part.parse::<u64>().ok());
            let (Some(domain), Some(id), Some(seq)) = (number(), number(), number()) else {
                return Err(bad());
            };
            let small = |number| u32::try_from(number).map_err(|_| bad());
            match small(domain)? {
                DOMAIN => found.ends.insert(small(id)?, seq),
                domain => found.other_domains.insert((domain, small(id)?), seq),
            };
        }
        Ok(found)
    }
}

impl serde::Serialize for History {
    fn serialize<S: serde::Serializer>(&self, to: S) -> std::result::Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}

impl<'de> serde::Deserialize<'de> for History {
    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> std::result::Result<Self, D::Error> {
        String::deserialize(from)?.parse().map_err(serde::de::Error::custom)
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.set != Set::default() {
            return self.set.fmt(f);
        }
        let ours = self.ends.iter().map(|(id, seq)| format!("{DOMAIN}-{id}-{seq}"));
        let all = ours.chain(Some(self.other_domains()).filter(|gtids| !gtids.is_empty()));
        f.write_str(&all.collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{collection::vec, prelude::*};

    #[test]
    fn gtid_state_maps_to_a_timeline_history() {
        let history: History = "0-3-250,0-1-100,0-4-254".parse().unwrap();
        assert_eq!(history.end(), (Timeline(4), position(254)));
        assert_eq!(
            history.ancestors(),
            [(Timeline(1), position(100)), (Timeline(3), position(250))]
        );
        assert_eq!(history.to_string(), "0-1-100,0-3-250,0-4-254");
        assert_eq!(history.last_gtid(), "0-4-254");
        assert_eq!(history.last_before_errant(), None);
        let written_to: History = "0-1-100,0-2147483650-101".parse().unwrap();
        assert_eq!(written_to.last_before_errant().unwrap(), "0-1-100");
        assert_eq!(written_to.without_errant().to_string(), "0-1-100");
        assert_eq!(History::default().end(), (Timeline(0), Lsn(0)));
    }

    /// After a power failure of all members: the first member had acknowledged 102 and was still
    /// writing 101, also its own.
    #[test]
    fn group_position_uses_the_highest_number_not_the_count() {
        let group = "01234567-89ab-cdef-8000-000000000003";
        let stand = |set: &str| format!("{group}:{set}").parse::<History>().unwrap().stand();
        assert!(stand("1-100:102") > stand("1-101"));
        assert!(stand("1-100:102") > stand("1-99:101"));
        // The second member was still in recovery.
        assert!(stand("1-102") > stand("1-100:102"));
        assert!(stand("9000") > stand("1-8999"));
        let marked = format!("1-100,{}", crate::replication::gtid_set::marker(2, 50));
        assert_eq!(stand(&marked), stand("1-100"));
        assert_eq!(History::default().stand(), Lsn(0));
    }

    #[test]
    fn history_is_truncated_at_the_clone_position() {
        let history: History = "0-1-100,0-3-250,0-4-300".parse().unwrap();
        let until = |gtid: &str| history.until(&gtid.parse().unwrap()).to_string();
        assert_eq!(until("0-4-260"), "0-1-100,0-3-250,0-4-260");
        assert_eq!(until("0-3-250"), "0-1-100,0-3-250");
        assert_eq!(until(""), "");
    }

    #[test]
    fn other_domains_do_not_form_timelines() {
        let history: History = "0-1-5,1-1-30".parse().unwrap();
        assert_eq!(history.end(), (Timeline(1), position(5)));
        assert_eq!(history.until(&"0-1-4,1-1-7".parse().unwrap()).to_string(), "0-1-4,1-1-7");
        let later: History = "0-1-5,0-3-9,1-3-30,1-1-31".parse().unwrap();
        assert_eq!(later.last_numbers(), [(0, 9), (1, 31)].into());
        let less: History = "0-1-5,1-1-29".parse().unwrap();
        assert!(less.is_within(&history) && !history.is_within(&less));
        assert_eq!((less.beyond(&history), history.beyond(&less)), ("".into(), "1-1-30".into()));
        assert_eq!(history.last_before_errant(), None);
        let written_to: History = "0-1-5,1-2147483650-1".parse().unwrap();
        assert_eq!(written_to.last_before_errant().unwrap(), "0-1-5");
        assert_eq!(written_to.standbys(), [2_147_483_650].into());
        assert!(history.first_timeline().unwrap_err().to_string().contains("1-1-30"));
        assert!("0-1".parse::<History>().is_err());
    }

    fn word() -> impl Strategy<Value = String> {
        let marks = [
            crate::replication::gtid_set::marker(0, 1),
            crate::replication::gtid_set::marker(3, 7),
        ];
        let words = [
            "0-",
            "1-",
            "5",
            "-18446744073709551615",
            "4294967295",
            "3e11fa47-71ca-11e1-9e33-c80aa9429562",
            ":",
            ":tag",
            "#",
            ",",
            "\n",
            " ",
        ];
        let words: Vec<_> = words.into_iter().map(str::to_owned).chain(marks).collect();
        prop_oneof![9 => proptest::sample::select(words), 1 => "\\PC{0,5}"]
    }

    proptest! {
        #[test]
        fn history_parser_handles_arbitrary_text(words in vec(word(), 0..20)) {
            let Ok(history) = words.concat().parse::<History>() else { return Ok(()) };
            prop_assert_eq!(&history.to_string().parse::<History>().unwrap(), &history);
            prop_assert!(history.is_within(&history) && history.beyond(&history).is_empty());
            let _ = (history.end(), history.stand(), history.ancestors(), history.last_numbers());
            let _ = (history.last_before_errant(), history.first_timeline());
        }
    }
}
