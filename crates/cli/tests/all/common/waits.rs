//! Waits for the status, the events, the logs and the databases of a cluster.

use super::{cluster::Cluster, has_no_warnings};
use serde_json::Value;

impl Cluster {
    /// Waits until the status meets a condition, and returns it.
    pub fn until_status(&self, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        self.until(what, |cluster| cluster.current_status().filter(&holds))
    }

    /// Waits until the status has this value at a JSON pointer, and returns the status.
    pub fn until_field(&self, pointer: &str, value: impl Into<Value>) -> Value {
        let value: Value = value.into();
        let what = format!("{pointer} is {value}");
        self.until_status(&what, |status| status.pointer(pointer) == Some(&value))
    }

    /// Waits for these words anywhere in the status.
    pub fn until_status_says(&self, words: &str) {
        let what = format!("the status says `{words}`");
        self.until_status(&what, |status| status.to_string().contains(words));
    }

    /// Waits until there are no warnings, all members vote, and all standbys stream.
    pub fn until_healthy(&self) -> Value {
        self.until_status("the cluster is healthy", |status| {
            let members = status["members"].as_array().unwrap();
            let is_working = |member: &Value| {
                member["state"] == "streaming"
                    || member["role"] == "witness"
                    || member["name"] == status["primary"]
            };
            has_no_warnings(status)
                && status["writable"] == true
                && members.iter().all(is_working)
                && status["raft"]["voters"] == members.len()
        })
    }

    /// Waits until the cluster state can be changed.
    pub fn until_quorum(&self) -> Value {
        self.until_field("/raft/quorum", true)
    }

    /// Waits until this member is the serving primary.
    pub fn primary_is(&self, name: &str) -> Value {
        self.until_status(&format!("{name} is primary"), |it| {
            it["primary"] == name && it["writable"] == true
        })
    }

    /// Waits until a primary serves, and returns its name.
    pub fn until_primary(&self) -> String {
        self.until("a primary serves", Self::serving_primary)
    }

    /// Waits until a member other than `old` serves, and returns its name.
    pub fn until_successor(&self, old: &str) -> String {
        self.until(&format!("a successor of {old} serves"), |cluster| {
            cluster.serving_primary().filter(|new| new != old)
        })
    }

    fn serving_primary(&self) -> Option<String> {
        let status = self.current_status().filter(|status| status["writable"] == true)?;
        Some(status["primary"].as_str()?.to_owned())
    }

    /// Waits for an event with these words, and returns the text of the newest one.
    pub fn until_event(&self, words: &str) -> String {
        self.until(&format!("an event says `{words}`"), |cluster| {
            // An agent that has just started does not respond yet.
            cluster.status()?;
            let events = cluster.events().into_iter().rev();
            let mut texts = events.map(|event| event["text"].as_str().unwrap().to_owned());
            texts.find(|text| text.contains(words))
        })
    }

    /// Waits for these words in the log of a member's agent.
    pub fn until_logged(&self, member: &str, words: &str) {
        self.until(&format!("{member} logs `{words}`"), |cluster| {
            cluster.member(member).log().contains(words).then_some(())
        });
    }

    /// Waits until a statement has this output on a member's PostgreSQL server.
    pub fn until_sql(&self, member: &str, statement: &str, expected: &str) {
        self.until(&format!("`{statement}` gives {expected} on {member}"), |cluster| {
            cluster.try_sql(member, statement).ok().filter(|output| output == expected)
        });
    }

    /// Waits until the files that a clone has set aside are gone.
    pub fn until_old_data_are_removed(&self, name: &str) {
        let old = sempre_fs_util::beside(&self.data_dir(name), "old");
        self.until("the old data are removed", |_| (!old.exists()).then_some(()));
    }

    /// Waits until the first repository has the log up to this position.
    pub fn until_flushed(&self, position: u64) {
        self.until_status("the log is archived", |status| {
            status["repositories"][0]["archive"]["flushed"].as_u64() >= Some(position)
        });
    }

    /// Waits until the first repository has all WAL that the primary has written so far.
    pub fn until_wal_archived(&self) {
        self.until_flushed(self.wal_end(self.last_change()["primary"].as_str().unwrap()));
    }

    /// Waits until the cluster is healthy, and its sync set has this many members.
    pub fn until_protected_by(&self, standbys: usize) {
        self.until(&format!("the sync set has {standbys} members"), |cluster| {
            let members = cluster.until_healthy()["sync"]["record"]["members"].as_array()?.len();
            (members == standbys).then_some(())
        });
    }
}
