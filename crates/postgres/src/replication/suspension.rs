//! Suspends a parameter that holds up replay, with a line at the end of `postgresql.auto.conf`.
//!
//! `ALTER SYSTEM` removes the file's comments, but keeps its settings in their order. A placeholder
//! parameter on the next line therefore marks the line as the agent's.

use crate::{APPLY_DELAY, Error, Instance, Result, files, parameters::parse_line};
use sempre_fs_util::if_found;
use std::fs;

/// The placeholder. Its value is the name of the suspended parameter.
const MARK: &str = "sempre.suspended";
/// Earlier releases marked the line only with this comment.
const COMMENT: &str = "# by sempre, until this standby streams\n";

impl Instance {
    /// Overrides `recovery_min_apply_delay` with zero, or ends the override. Returns whether that
    /// changed anything.
    pub fn suspend_apply_delay(&self, suspend: bool) -> Result<bool> {
        self.set_override(APPLY_DELAY, "0", suspend)
    }

    /// The same for `restore_command`.
    pub fn suspend_restore_command(&self, suspend: bool) -> Result<bool> {
        self.set_override("restore_command", "", suspend)
    }

    fn set_override(&self, name: &str, off: &str, suspend: bool) -> Result<bool> {
        let file = self.auto_conf();
        let text = if_found(fs::read(&file)).map_err(Error::io("read", &file))?.unwrap_or_default();
        let Some(next) = changed(&text, name, off, suspend) else { return Ok(false) };
        files::write_atomically(&file, &next)?;
        self.signal_reload();
        Ok(true)
    }
}

/// The file with or without the override of `name` by `off`. `None` if it needs no change.
fn changed(text: &[u8], name: &str, off: &str, suspend: bool) -> Option<Vec<u8>> {
    let sets = |line: &[u8], name: &str, value: &str| {
        let setting = parse_line(&String::from_utf8_lossy(line)).ok().flatten();
        setting.is_some_and(|(found, set)| found == name && set == value)
    };
    let (mut kept, mut is_suspended): (Vec<&[u8]>, _) = (Vec::new(), false);
    for line in text.split_inclusive(|byte| *byte == b'\n') {
        if sets(line, MARK, name) {
            // `ALTER SYSTEM` removes the override if it sets the same parameter.
            is_suspended = kept.pop_if(|last| sets(last, name, off)).is_some();
        } else {
            kept.push(line);
        }
    }
    kept.retain(|line| !(sets(line, name, off) && line.ends_with(COMMENT.as_bytes())));
    let mut next = kept.concat();
    if !suspend {
        return (next != text).then_some(next);
    }
    next.extend(next.last().is_some_and(|byte| *byte != b'\n').then_some(b'\n'));
    next.extend(format!("{name} = '{off}' {COMMENT}{MARK} = '{name}'\n").as_bytes());
    (!is_suspended).then_some(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(text: &str, suspend: bool) -> Option<String> {
        changed(text.as_bytes(), APPLY_DELAY, "0", suspend).map(|it| String::from_utf8(it).unwrap())
    }

    #[test]
    fn override_ends_with_or_without_its_comment_and_keeps_the_users_lines() {
        let own = "recovery_min_apply_delay = '0'\n";
        assert_eq!(with(own, false), None);
        let suspended = with(own, true).unwrap();
        let rewritten = suspended.replace(COMMENT, "\n");
        for text in [&suspended, &rewritten] {
            assert_eq!(with(text, true), None);
            assert_eq!(with(text, false).unwrap(), own);
        }
        let released = format!("{own}recovery_min_apply_delay = 0 {COMMENT}");
        assert_eq!(with(&released, false).unwrap(), own);
    }

    #[test]
    fn override_that_the_user_replaced_is_added_again() {
        let own = "work_mem = '1MB'\nrecovery_min_apply_delay = '1h'\n";
        let replaced = own.replace("\nrec", "\nsempre.suspended = 'recovery_min_apply_delay'\nrec");
        assert_eq!(with(&replaced, true), with(own, true));
        assert_eq!(with(&replaced, false).unwrap(), own);
    }

    #[test]
    fn override_of_release_0_4_0_is_recognized_and_ends_with_or_without_its_comment() {
        let file = sempre_test_support::released::fixture("d69220ca", "state/suspended.auto.conf");
        let stored = fs::read_to_string(file).unwrap();
        let (own, _) = stored.split_once("recovery_min_apply_delay = '0'").unwrap();
        for text in [&stored, &stored.replace(COMMENT, "\n")] {
            assert_eq!(with(text, true), None);
            assert_eq!(with(text, false).unwrap(), own);
        }
    }
}
