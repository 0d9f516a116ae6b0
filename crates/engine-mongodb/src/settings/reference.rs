//! Checks the reference page of the server's settings.

use super::{Place, effective};
use sempre_test_support::settings_page::assert_explains;
use std::path::Path;

#[test]
fn settings_page_explains_mongodb() {
    let files = [("a", 1), ("b", 2)].map(|(name, port)| {
        let path = Path::new(name);
        let place = Place {
            data_dir: path,
            socket: path,
            key_file: path,
            tls_dir: path,
            addresses: vec![format!("fd00::{port}")],
            port,
            set_name: name,
            is_adopting: port == 2,
        };
        let all = effective(&place, &Default::default(), &Default::default());
        all.iter().map(|(name, value)| format!("{name} = {value}\n")).collect()
    });
    assert_explains("MongoDB", &files);
}

#[test]
fn settings_page_explains_the_replica_set() {
    let mut config = crate::set_config::first("", "");
    let settings = config.get_document("settings").unwrap().clone();
    for name in ["_id", "members", "settings"] {
        config.remove(name);
    }
    let lines = settings.iter().map(|(name, value)| format!("settings.{name} = {value}\n"));
    let lines = lines.chain(config.iter().map(|(name, value)| format!("{name} = {value}\n")));
    assert_explains("Replica set configuration", &[lines.collect()]);
}
