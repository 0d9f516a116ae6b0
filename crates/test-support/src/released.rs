//! Files that released versions wrote, and their comparison with what the current code reads.

use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use std::path::{Path, PathBuf};

/// The path of a file that the binary of this commit wrote.
pub fn fixture(commit: &str, name: &str) -> PathBuf {
    let all = Path::new(env!("CARGO_MANIFEST_DIR")).join("../cli/tests/all/upgrade/fixtures");
    all.join(commit).join(name)
}

/// Reads a JSON file.
pub fn read_json(path: &Path) -> Value {
    let bytes = std::fs::read(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    serde_json::from_slice(&bytes).expect("the file is JSON")
}

/// Asserts that `parsed` has every field of `old` with the same value. It may have more fields.
/// Parsing alone would not notice a renamed field that has a default.
pub fn assert_preserved(parsed: impl Serialize, old: &Value) {
    assert_contains(&serde_json::to_value(parsed).expect("it is plain data"), old, "");
}

/// Asserts that `T` reads every field of `old`.
pub fn assert_round_trip<T: Serialize + DeserializeOwned>(old: &Value) {
    assert_preserved(T::deserialize(old).unwrap_or_else(|error| panic!("{error}: {old}")), old);
}

/// Asserts that `T` reads every field of the fixture `state/NAME.json` of this commit, and of each
/// other release that has such a fixture.
pub fn assert_state_file<T: Serialize + DeserializeOwned>(commit: &str, name: &str) {
    let name = format!("state/{name}.json");
    let required = fixture(commit, &name);
    let releases = std::fs::read_dir(fixture("", "")).expect("the fixtures exist").flatten();
    let others = releases.map(|release| release.path().join(&name));
    for file in others.filter(|file| file.exists() && *file != required).chain([required.clone()]) {
        assert_round_trip::<T>(&read_json(&file));
    }
}

fn assert_contains(new: &Value, old: &Value, path: &str) {
    match (new, old) {
        (Value::Object(_), Value::Object(fields)) => {
            for (key, value) in fields {
                assert_contains(&new[key], value, &format!("{path}.{key}"));
            }
        }
        (Value::Array(new), Value::Array(old)) if new.len() == old.len() => {
            new.iter().zip(old).for_each(|(new, old)| assert_contains(new, old, path));
        }
        _ => assert_eq!(new, old, "{path}"),
    }
}
