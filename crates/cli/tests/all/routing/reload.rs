//! Reloading the config file of a running member.

use crate::common::cluster::{Cluster, data, query, signal};
use nix::sys::signal::Signal;

#[test]
fn reload_applies_routing_settings() {
    let admin = "admin_users = [\"postgres\"]\n";
    let mut cluster = Cluster::formed(vec![data("m1").route(admin)], &[]);
    let pools = cluster.member("m1").read_write().replace("/postgres?", "/sempre?");
    let size = || {
        let config = query(&pools, "show config").unwrap();
        let line = config.lines().find_map(|line| line.strip_prefix("default_pool_size|"));
        line.unwrap().to_owned()
    };
    assert_eq!(size(), "0|0|yes");
    let write = |cluster: &mut Cluster, pool: &str| {
        cluster.member_mut("m1").spec.route = format!("{admin}[route.pool]\n{pool}\n");
        cluster.rewrite_config("m1");
    };
    write(&mut cluster, "size = 7");
    query(&pools, "reload").unwrap();
    assert_eq!(size(), "7|0|yes");

    write(&mut cluster, "sice = 8");
    let refused = query(&pools, "reload").unwrap_err();
    for word in ["m1.toml", "did you mean `size`?", "stay as they are"] {
        assert!(refused.contains(word), "{refused}");
    }
    assert_eq!(size(), "7|0|yes");

    write(&mut cluster, "size = 8");
    signal(cluster.agent("m1"), Signal::SIGHUP);
    cluster.until("the signal was heard", |_| (size() == "8|0|yes").then_some(()));
    write(&mut cluster, "size = 9\nmode = \"transaction\"");
    let said = cluster.ok_at("m1", &["reload"]);
    assert!(said.contains("next start of the member: [route.pool] mode"), "{said}");
    assert_eq!(size(), "9|0|yes");
}
