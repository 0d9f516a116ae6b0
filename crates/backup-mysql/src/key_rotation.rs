//! Keeps a replay from rotating MySQL's master key.
//!
//! The restored tables would need a new key, which the keyring of the live server does not have.

use sempre_wire::my::{
    binlog::{Header, Query, kind::QUERY, update_checksum, without_checksum},
    text::{Dialect, Tokens},
};

const ROTATION: &str = "ALTER INSTANCE ROTATE INNODB MASTER KEY";
/// Like a rotation, this statement commits its GTID.
const HARMLESS: &[u8] = b"FLUSH STATUS";

/// Replaces the statement of a transaction that is a rotation. `events` begin with its GTID event.
/// Returns `None` for any other transaction.
pub(crate) fn neutralize(events: &mut [u8]) -> Option<()> {
    let gtid_bytes = Header::first(events)?.length;
    let event = events.get_mut(gtid_bytes..)?;
    Header::first(event).filter(|header| header.kind == QUERY && header.length == event.len())?;
    let end = without_checksum(event).len();
    let statement = Query::parse(&event[..end]).ok()?.statement;
    Tokens::of(statement, Dialect::logged(false)).begin_with(ROTATION).then_some(())?;
    let start = end - statement.len();
    event[start..end].fill(b' ');
    event[start..][..HARMLESS.len()].copy_from_slice(HARMLESS);
    if end < event.len() {
        update_checksum(event);
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use sempre_wire::my::binlog::{encode, kind::MYSQL_GTID};

    fn transaction(statement: &str) -> Vec<u8> {
        let body = [&[0; 14][..], format!("{statement:70}").as_bytes(), &[0; 4]].concat();
        let mut query = encode(QUERY, &body);
        update_checksum(&mut query);
        [encode(MYSQL_GTID, &[]), query].concat()
    }

    #[test]
    fn only_a_rotation_is_replaced_and_its_checksum_stays_valid() {
        for rotation in [
            "/* job */ alter instance\nrotate innodb master key",
            "/*!80000 ALTER INSTANCE ROTATE INNODB MASTER KEY */",
            "/*M! job */ ALTER /* a */ INSTANCE -- b\nROTATE INNODB MASTER KEY",
        ] {
            let mut events = transaction(rotation);
            neutralize(&mut events).expect(rotation);
            assert_eq!(events, transaction("FLUSH STATUS"));
        }
        assert_eq!(neutralize(&mut transaction(&format!("DROP TABLE t -- {ROTATION}"))), None);
    }
}
