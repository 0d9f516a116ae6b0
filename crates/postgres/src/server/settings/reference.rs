//! Checks the reference page of the server's settings.

use super::{Local, Settings, tests::instance};
use crate::{Encryption, Upstream};
use sempre_model::{MemberId, SyncSet};
use std::path::PathBuf;

#[test]
fn settings_page_explains_postgresql() {
    let primary = Settings { encryption: Encryption::Mutual, ..Settings::primary() };
    let upstream = Upstream {
        member: MemberId::new("b").unwrap(),
        hosts: vec!["b".into()],
        port: 1,
        password: String::new(),
        encryption: Encryption::Mutual,
    };
    let logical = Settings {
        parameters: [("wal_level".into(), "logical".into())].into(),
        sync: SyncSet { members: [MemberId::new("c").unwrap()].into(), k: 1 },
        data_members: 20,
        slot_max_wal_bytes: 1 << 30,
        encryption: Encryption::Mutual,
        ..Settings::standby(Some(upstream))
    };
    let delayed = |replay_delay_ms| Settings { replay_delay_ms, ..Settings::standby(None) };
    let mut files = Vec::new();
    for (port, major, settings) in
        [(1, 15, primary), (2, 17, logical), (3, 17, delayed(1)), (4, 17, delayed(2))]
    {
        let (mut instance, name) = (instance(major), format!("m{port}"));
        let dir = || PathBuf::from(&name);
        (instance.port, instance.me) = (port, MemberId::new(&name).unwrap());
        instance.listen_addresses = vec![name.clone()];
        let layout = &mut instance.layout;
        (layout.data_dir, layout.config_dir, layout.run_dir, layout.tls_dir) =
            (dir(), dir(), dir(), dir());
        let own = [("log_destination".into(), ["", "syslog"][usize::from(port % 2)].into())].into();
        let floors = super::BUILT_IN.map(|(name, _)| (name, 1_000)).into();
        let local = Local {
            base: Some(dir()),
            ident: dir(),
            own,
            floors,
            uses_syncfs: true,
            ..Local::default()
        };
        files.push(settings.render(&instance, &local));
    }
    sempre_test_support::settings_page::assert_explains("PostgreSQL", &files);
}
