//! Judges the digests of a restored copy, and collects the findings.

use sempre_model::{
    compare::{DataObject, DrillComparison, ObjectKind},
    text::abridged,
};
use std::collections::{BTreeMap, BTreeSet};

/// The digests of one read, by item. An item is a definition, or a bucket of rows.
pub type Digests = BTreeMap<String, u64>;

/// The number of objects that one line names.
const NAMED_MAX: usize = 10;
/// The number of reasons that a result lists separately.
const REASONS_MAX: usize = 12;
/// The length at which a reason is cut.
const REASON_CHARS_MAX: usize = 200;

/// The items of one read in which the copy is not known to be right.
#[derive(Debug)]
pub struct Mismatch {
    /// The primary's and the copy's digest of each item that is suspect.
    suspects: BTreeMap<String, (Option<u64>, Option<u64>)>,
    /// Whether other items changed so often that they cannot be judged.
    pub has_changing: bool,
}

impl Mismatch {
    pub fn new(primary: &Digests, copy: &Digests) -> Self {
        let both =
            |name: &String| (name.clone(), (primary.get(name).copied(), copy.get(name).copied()));
        let all = primary.keys().chain(copy.keys()).map(both);
        Self {
            suspects: all.filter(|(_, (primary, copy))| primary != copy).collect(),
            has_changing: false,
        }
    }

    /// The first item that is still suspect.
    pub fn first(&self) -> Option<&String> {
        self.suspects.keys().next()
    }

    /// Takes a later read of the primary.
    pub fn primary_is(&mut self, now: &Digests) {
        self.suspects.retain(|name, (primary, copy)| {
            let now = now.get(name).copied();
            self.has_changing |= now != *primary && now != *copy;
            now == *primary
        });
    }

    /// Takes a read of a second copy. Returns whether an item has a third value, which the primary
    /// never showed. If both copies end at the same point, no write can explain that.
    pub fn copy_is(&mut self, now: &Digests, is_same_point: bool) -> bool {
        let mut is_unexplained = false;
        self.suspects.retain(|name, (primary, copy)| {
            let now = now.get(name).copied();
            is_unexplained |= now != *primary && now != *copy;
            now != *primary && (now == *copy || is_same_point)
        });
        is_unexplained
    }
}

/// What a comparison has found so far.
#[derive(Default)]
pub struct Findings {
    /// The tables of which rows were read in the copy.
    pub tables: BTreeSet<DataObject>,
    different: BTreeMap<DataObject, String>,
    not_compared: BTreeMap<String, BTreeSet<DataObject>>,
    inconclusive: Option<String>,
}

impl Findings {
    pub fn skip(&mut self, object: &DataObject, why: &str) {
        let mut why: String = why.chars().take(REASON_CHARS_MAX).collect();
        if self.not_compared.len() >= REASONS_MAX && !self.not_compared.contains_key(&why) {
            why = "other reasons".into();
        }
        self.not_compared.entry(why).or_default().insert(object.clone());
    }

    /// Skips an object that should have been compared, and may differ.
    pub fn doubt(&mut self, object: &DataObject, why: &str) {
        self.skip(object, why);
        self.inconclusive.get_or_insert(format!("{object}: {why:.REASON_CHARS_MAX$}"));
    }

    /// Records a difference in an item of an object.
    pub fn differ(&mut self, object: &DataObject, item: &str) {
        let text = match object.kind {
            ObjectKind::Rows => object.to_string(),
            ObjectKind::All => item.to_owned(),
            _ => format!("{object} ({item})"),
        };
        self.different.entry(object.clone()).or_insert(text);
    }

    /// The result, or the objects that differ.
    pub fn conclude(mut self) -> Result<DrillComparison, String> {
        if !self.different.is_empty() {
            return Err(abridged(self.different.values(), NAMED_MAX));
        }
        self.tables.retain(|table| !self.not_compared.values().any(|all| all.contains(table)));
        let line = |(why, objects): (&String, &BTreeSet<_>)| {
            format!("{}: {why}", abridged(objects, NAMED_MAX))
        };
        let not_compared = self.not_compared.iter().map(line).collect();
        let (equal_tables, inconclusive) = (self.tables.len() as u64, self.inconclusive);
        Ok(DrillComparison { equal_tables, not_compared, inconclusive })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn item_differs_only_if_both_sides_are_constant() {
        // The primary, the copy, the primary again and the second copy. 0 stands for no item.
        for (values, differs, is_undecided) in [
            ([1, 1, 2, 3], false, false),
            ([1, 2, 2, 2], false, false),
            ([1, 2, 3, 3], false, true),
            ([1, 2, 1, 1], false, false),
            ([0, 2, 0, 3], false, true),
            ([1, 2, 1, 2], true, false),
            ([1, 0, 1, 0], true, false),
            ([0, 2, 0, 2], true, false),
        ] {
            let [before, copy, after, second] =
                values.map(|value| Digests::from_iter((value > 0).then(|| ("item".into(), value))));
            let mut mismatch = Mismatch::new(&before, &copy);
            mismatch.primary_is(&after);
            let is_unexplained = mismatch.copy_is(&second, false);
            assert_eq!(
                (mismatch.first().is_some(), mismatch.has_changing || is_unexplained),
                (differs, is_undecided),
                "{values:?}"
            );
        }
    }

    #[test]
    fn copies_of_one_point_differ_even_if_they_disagree() {
        let [primary, first, second] =
            [1, 2, 3].map(|value| Digests::from([("item".into(), value)]));
        let mut mismatch = Mismatch::new(&primary, &first);
        mismatch.copy_is(&second, true);
        assert!(mismatch.first().is_some());
    }

    #[test]
    fn table_that_was_compared_in_part_is_named_and_not_counted() {
        let [a, b] = ["a", "b"].map(|name| DataObject::new(ObjectKind::Rows, "d", name));
        let mut findings = Findings { tables: [a, b.clone()].into(), ..Findings::default() };
        findings.skip(&b, "busy");
        let not_compared = vec!["the rows of d.b: busy".into()];
        let expected = DrillComparison { equal_tables: 1, not_compared, inconclusive: None };
        assert_eq!(findings.conclude(), Ok(expected));
    }
}
