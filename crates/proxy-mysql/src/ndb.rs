//! The errors with which an SQL node of an NDB Cluster reports the failure of a data node.

use sempre_wire::my::Failure;

/// The errors that quote a permanent and a temporary error of a storage engine.
const FROM_ENGINE: [u16; 2] = [1296, 1297];

/// The effect of a data node's failure on a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeFailure {
    /// A data node has rolled it back.
    RolledBack,
    /// The SQL node got no answer. It calls that an abort, even if the commit has succeeded.
    Unanswered,
}

/// Recognizes such an error. Its text is translated, but always has NDB's number first.
pub(crate) fn classify(failure: &Failure) -> Option<NodeFailure> {
    let text = String::from_utf8_lossy(&failure.message);
    if !FROM_ENGINE.contains(&failure.code) || !text.contains("NDB") {
        return None;
    }
    match text.split(|c: char| !c.is_ascii_digit()).find_map(|word| word.parse::<u32>().ok())? {
        250 | 270 | 280 | 281 | 286 | 499 | 631 | 1204 | 1223 | 20016 => {
            Some(NodeFailure::RolledBack)
        }
        157 | 4002 | 4007..=4010 | 4012 | 4013 | 4023..=4041 | 4115 | 4119 => {
            Some(NodeFailure::Unanswered)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_failures_of_nodes_are_recognized() {
        let of = |code, number| {
            classify(&Failure::new(
                code,
                b"HY000",
                format!("Got temporary error {number} 'x' from NDBCLUSTER"),
            ))
        };
        assert_eq!(of(1297, 4010), Some(NodeFailure::Unanswered));
        assert_eq!(of(1296, 4009), Some(NodeFailure::Unanswered));
        assert_eq!(of(1297, 4115), Some(NodeFailure::Unanswered));
        assert_eq!(of(1297, 286), Some(NodeFailure::RolledBack));
        assert_eq!(of(1297, 233), None);
        assert_eq!(of(1062, 4010), None);
    }
}
