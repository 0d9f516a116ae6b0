//! The policy key `physical_slots`.

use crate::{Policy, policy::PolicyError};

/// The most declared slots. The default `max_replication_slots` has room for them.
const SLOTS_MAX: usize = 10;
/// PostgreSQL's limit for the name of a slot, bytes.
const NAME_MAX: usize = 63;

impl Policy {
    /// The names in `physical_slots`.
    pub fn physical_slot_names(&self) -> Vec<&str> {
        self.physical_slots.split(',').map(str::trim).filter(|name| !name.is_empty()).collect()
    }

    pub(crate) fn check_physical_slots(&self) -> Result<(), PolicyError> {
        let names = self.physical_slot_names();
        let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
        let problem = names.iter().enumerate().find_map(|(index, name)| {
            if name.len() > NAME_MAX || !name.chars().all(is_allowed) {
                Some(format!(
                    "`{name}` is not a slot name; use at most {NAME_MAX} lower-case letters, \
                     digits and underscores, and separate names with commas"
                ))
            } else if name.starts_with("sempre_") {
                Some("names that begin with `sempre_` are reserved for members".to_owned())
            } else if names[..index].contains(name) {
                Some(format!("`{name}` is listed twice"))
            } else {
                (index == SLOTS_MAX).then(|| format!("at most {SLOTS_MAX} slots can be declared"))
            }
        });
        problem.map_or(Ok(()), |reason| {
            let (key, value) = ("physical_slots".into(), self.physical_slots.clone());
            Err(PolicyError::BadValue { key, value, reason })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_names_are_split_and_checked() {
        let policy = |names: &str| Policy { physical_slots: names.into(), ..Policy::default() };
        assert_eq!(policy(" barman, dr_2,").physical_slot_names(), ["barman", "dr_2"]);
        assert_eq!(policy("barman, dr_2").validate(), Ok(()));
        for (names, why) in [
            ("a b", "not a slot name"),
            ("a-b", "not a slot name"),
            ("sempre_m1", "reserved"),
            ("a,a", "twice"),
            ("a,b,c,d,e,f,g,h,i,j,k", "at most 10"),
        ] {
            assert!(policy(names).validate().unwrap_err().to_string().contains(why), "{names}");
        }
    }
}
