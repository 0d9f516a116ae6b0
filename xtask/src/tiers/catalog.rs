//! The list of all units.

use super::{
    ignored::Reasons,
    lints,
    needs::{self, Need},
    nextest,
    unit::{Tier, Unit, Work},
};
use crate::{fuzz, lab, project, sim};
use anyhow::{Context, Result, ensure};
use sempre_lab::{engine::Engine, faults::Fault, sites};
use std::process::Command;

/// The test program of the whole product. Its modules are areas.
const WHOLE_PROGRAM: &str = "sempre::all";

/// The further versions with which each engine's scenarios run. The default MariaDB is the oldest
/// supported one, and the default MySQL is the newest.
const VERSIONS: [(&str, &str, &Need); 7] = [
    ("postgresql", "14", &needs::POSTGRESQL_14),
    ("postgresql", "18", &needs::POSTGRESQL_18),
    ("postgresql", "19", &needs::POSTGRESQL_19),
    ("mariadb", "newest", &needs::MARIADB_NEWEST),
    ("mysql", "8.4", &needs::MYSQL_8_4),
    ("mongodb", "7.0", &needs::MONGODB_7_0),
    ("mongodb", "8.3", &needs::MONGODB_8_3),
];

/// The faults that MariaDB and MySQL handle differently from PostgreSQL.
const MYSQL_FAULTS: &str =
    "switchover db-killed host-lost agent-paused host-paused agent-restarted";
/// For each engine, the faults of the full tier, those of the quick tier, and their requirements.
const LAB: [(Engine, &str, &str, &[&Need]); 4] = [
    (Engine::Postgresql, "all", "cut-off hung", &[]),
    (Engine::Mongodb, "all", "", &[&needs::MONGODB, &needs::DRIVERS]),
    (Engine::Mariadb, MYSQL_FAULTS, "", &[]),
    (Engine::Mysql, MYSQL_FAULTS, "", &[&needs::MYSQL]),
];

const SHORT_RUNS: [(&str, &str); 3] = [
    ("scale", "--size-mb 20 --tables 50 --connections 20 --runs 1 --no-ratios"),
    ("soak", "--topology standbys --rounds 8 --seed 1"),
    ("survival", "--shape three --shape witness"),
];

/// The topologies whose status is checked with one and with two members lost.
const TWO_LOST: [(&str, &str, &[&Need]); 3] = [
    ("galera", "--engine mariadb --topology group", &[]),
    ("group_replication", "--engine mysql --topology group", &[&needs::MYSQL]),
    ("ndb", "--engine ndb", &[&needs::MYSQL, &needs::NDB]),
];

/// The runs of two members with a bucket.
const TIE_BREAKER: [(&str, &str, &[&Need]); 4] = [
    ("links", "tie-breaker", &[]),
    (
        "postgresql",
        "lab --tie-breaker --fault host-lost --fault one-way-in --fault agent-restarted",
        &[],
    ),
    ("mariadb", "lab --tie-breaker --engine mariadb --fault host-lost --fault standby-lost", &[]),
    (
        "mysql",
        "lab --tie-breaker --engine mysql --fault host-lost --fault standby-lost",
        &[&needs::MYSQL],
    ),
];
/// For each simulation, its option and the number of seeds in a batch.
const SIMULATIONS: [(&str, &str, u64); 5] = [
    ("tie_breaker", "--tie-breaker", 500),
    ("clusters", "", 250),
    ("raft", "--raft", 32),
    ("sites", "--sites", 250),
    ("replica_sets", "--replica-sets", 250),
];
const BATCHES: u64 = 8;
/// With the default heartbeat, six unoptimized agents leave the databases too little CPU time.
const SITES: &str = "sites --set heartbeat_ms=250 --set path_detect_ms=500";

/// Builds the tests and lists the units, in the order of their stages. The list contains at least
/// the units of `tier`.
pub fn list(tier: Tier, first_seed: u64) -> Result<Vec<Unit>> {
    if tier == Tier::Lint {
        return Ok(lints::all());
    }
    let tests = tests()?;
    let versions = versions(&tests)?;
    let lab = faults()?.into_iter().chain(short_runs()).collect();
    let all = [tests, versions, lab, lints::all(), seeds(first_seed), fuzz()?];
    Ok(all.into_iter().flatten().collect())
}

fn tests() -> Result<Vec<Unit>> {
    let postgres_major = needs::postgres_major();
    let mut units = Vec::new();
    for program in nextest::list()? {
        let (binary, reasons) = (program.binary_id, Reasons::read(&program.cwd)?);
        for (test, case) in program.testcases {
            let needs = match case.ignored {
                true => needs::parse(reasons.of(&test).unwrap_or_default(), postgres_major)
                    .with_context(|| format!("test {test} of {binary} is ignored"))?,
                false => Some(Vec::new()),
            };
            let Some(needs) = needs else { continue };
            let server = needs.iter().copied().find(|need| need.selects.is_some());
            let stage = match server {
                Some(server) => server_stage(server),
                None if binary == WHOLE_PROGRAM => "tests of the whole program".into(),
                None => "tests of single crates".into(),
            };
            let (name, is_quick) = classify(&program.package_name, &binary, &test);
            let work = Work::Test { binary: binary.clone(), test, server };
            units.push(Unit { name, tier: Tier::quick_if(is_quick), needs, stage, work });
        }
    }
    Ok(units)
}

fn server_stage(server: &Need) -> String {
    format!("tests with {}", server.name)
}

/// The name of a test's unit, and whether it is in the quick tier. The name does not depend on the
/// tier.
fn classify(package: &str, binary: &str, test: &str) -> (String, bool) {
    let is_in = |module| test.split("::").any(|segment| segment == module);
    let path = test.split("::").filter(|segment| !matches!(*segment, "smoke" | "full"));
    let path = Vec::from_iter(path).join("::");
    match package {
        _ if binary == WHOLE_PROGRAM => (path, is_in("smoke") && !is_in("full")),
        "sempre" => (format!("cli::{path}"), !is_in("full")),
        _ => (format!("{}::{path}", package.trim_start_matches("sempre-")), !is_in("full")),
    }
}

fn versions(tests: &[Unit]) -> Result<Vec<Unit>> {
    let mut units = Vec::new();
    for (engine, version, server) in VERSIONS {
        let (prefix, before) = (format!("scenario::{engine}_"), units.len());
        for unit in tests {
            if let Some(rest) = unit.name.strip_prefix(&prefix)
                && let Work::Test { binary, test, .. } = &unit.work
            {
                let (binary, test) = (binary.clone(), test.clone());
                units.push(Unit {
                    name: format!("versions::{engine}::{version}::{rest}"),
                    tier: Tier::Full,
                    needs: [&unit.needs[..], &[server]].concat(),
                    stage: server_stage(server),
                    work: Work::Test { binary, test, server: Some(server) },
                });
            }
        }
        ensure!(units.len() > before, "no test begins with {prefix}");
    }
    Ok(units)
}

fn faults() -> Result<Vec<Unit>> {
    let unit = |group: &str, options: &str, fault, needs: &[&'static Need]| Unit {
        name: format!("lab::{group}::{fault}"),
        tier: Tier::Full,
        needs: [needs, &[&needs::SUDO]].concat(),
        stage: format!("lab::{group}"),
        work: Work::Fault { options: options.into(), fault },
    };
    let (mut units, mut zones) = (Vec::new(), Vec::new());
    for (engine, full, quick, needs) in LAB {
        let parse = |names: &str| lab::parse(&words(names), engine);
        let (name, quick) = (engine.name(), parse(quick)?);
        let options = format!("lab --engine {name}");
        let mut full = parse(full)?;
        full.retain(|fault| !fault.needs_disks());
        for fault in full.into_iter().chain(of_disks(engine)) {
            let tier = Tier::quick_if(quick.contains(&fault));
            units.push(unit(name, &options, fault.name(), needs).tier(tier));
        }
        let (group, options) = (format!("zones::{name}"), options + " --members 5 --period-ms 100");
        for fault in Fault::all().filter(|fault| fault.needs_zones()) {
            zones.push(unit(&group, &options, fault.name(), needs));
        }
    }
    units.extend(sites::faults::Fault::all().map(|fault| unit("sites", SITES, fault.name, &[])));
    let of_ndb = ["switchover", "db-killed", "host-lost", "cut-off", "data-node-frozen"];
    for fault in of_ndb.into_iter().chain(of_disks(Engine::Ndb).map(Fault::name)) {
        units.push(unit("ndb", "lab --engine ndb", fault, &[&needs::MYSQL, &needs::NDB]));
    }
    units.extend(zones);
    // A shard may have only one of the two faults.
    units.push(Unit {
        name: "lab::hung_log_disk".into(),
        tier: Tier::Full,
        needs: vec![&needs::SUDO],
        stage: "lab::hung_log_disk".into(),
        work: Work::Lab("lab --fault hung --fault log-frozen".into()),
    });
    Ok(units)
}

fn of_disks(engine: Engine) -> impl Iterator<Item = Fault> {
    Fault::all().filter(move |fault| fault.needs_disks() && fault.applies_to(engine))
}

/// Short runs of the long commands with each engine, which show that these commands work.
fn short_runs() -> impl Iterator<Item = Unit> {
    let sites = Unit {
        name: "soak::sites".into(),
        tier: Tier::Full,
        needs: vec![&needs::SUDO],
        stage: "soak".into(),
        // The first round is a site failover while the other site still archives.
        work: Work::Lab("soak --engine postgresql --sites --rounds 4 --seed 3".into()),
    };
    let of_engines = SHORT_RUNS.into_iter().flat_map(|(task, options)| {
        LAB.map(|(engine, _, _, needs)| Unit {
            name: format!("{task}::{}", engine.name()),
            tier: Tier::Full,
            needs: [needs, &[&needs::SUDO]].concat(),
            stage: task.into(),
            work: Work::Lab(format!("{task} --engine {} {options}", engine.name())),
        })
    });
    let with_sql = LAB.into_iter().filter(|(engine, ..)| *engine != Engine::Mongodb);
    let of_history = with_sql.map(|(engine, _, _, needs)| Unit {
        name: format!("history::{}", engine.name()),
        tier: Tier::Full,
        needs: [needs, &[&needs::SUDO]].concat(),
        stage: "history".into(),
        // These rounds contain each kind of fault.
        work: Work::Lab(format!("history --engine {} --faults 13 --seed 1", engine.name())),
    });
    let of_tie_breaker = TIE_BREAKER.map(|(name, line, needs)| Unit {
        name: format!("tie_breaker::lab::{name}"),
        tier: Tier::Full,
        needs: [needs, &[&needs::SUDO, &needs::SEAWEEDFS]].concat(),
        stage: "tie_breaker::lab".into(),
        work: Work::Lab(line.into()),
    });
    let of_two_lost = TWO_LOST.map(|(name, options, needs)| Unit {
        name: format!("survival::{name}"),
        tier: Tier::Full,
        needs: [needs, &[&needs::SUDO]].concat(),
        stage: "survival".into(),
        work: Work::Lab(format!("survival {options} --shape two-lost")),
    });
    [sites].into_iter().chain(of_engines).chain(of_two_lost).chain(of_history).chain(of_tie_breaker)
}

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

fn seeds(first: u64) -> Vec<Unit> {
    let batch = |name: &str, option: &'static str, from: u64, count: u64| {
        let options = format!("{option} --from {from} --seeds {count}");
        Unit::command(&format!("sim::{name}"), move || {
            if option == "--raft" {
                return sim::raft_cargo("run --quiet", &options);
            }
            let mut command = Command::new(project::target_dir().join("debug/sempre-sim"));
            command.args(words(&options));
            command
        })
    };
    let mut units = vec![
        batch("fixed_seeds::clusters", "", 0, 100).tier(Tier::Quick),
        batch("fixed_seeds::operations", "--operations", 0, 60).tier(Tier::Quick),
        batch("fixed_seeds::raft", "--raft", 0, 10),
        Unit::command("sim::raft", || sim::raft_cargo("test --test simulation", "record::")),
    ];
    for number in 0..BATCHES {
        for (name, option, count) in SIMULATIONS {
            let name = format!("new_seeds::{name}::{}", number + 1);
            units.push(batch(&name, option, first + number * count, count));
        }
    }
    units
}

fn fuzz() -> Result<Vec<Unit>> {
    let unit = |target: String| {
        Unit::command(&format!("fuzz::{target}"), move || {
            let mut command = Command::new(project::target_dir().join("debug/xtask"));
            command.args(["fuzz", "--only", &target]);
            command
        })
    };
    Ok(fuzz::select(&[])?.into_iter().map(|name| unit(name).needs(&[&needs::COMPILER])).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn module_states_the_tier_and_is_not_part_of_the_name() {
        for (package, binary, test, name, is_quick) in [
            ("sempre", WHOLE_PROGRAM, "sites::smoke::t", "sites::t", true),
            ("sempre", WHOLE_PROGRAM, "sites::smoke_t", "sites::smoke_t", false),
            ("sempre", WHOLE_PROGRAM, "sites::smoke::full::t", "sites::t", false),
            ("sempre", "sempre::bin/sempre", "tests::t", "cli::tests::t", true),
            ("sempre-net", "sempre-net::all", "calls::full::t", "net::calls::t", false),
            ("sempre-net", "sempre-net::all", "full_disk", "net::full_disk", true),
        ] {
            assert_eq!(classify(package, binary, test), (name.into(), is_quick));
        }
    }

    #[test]
    fn only_the_new_seeds_depend_on_the_commit() {
        let command = |unit: &Unit| match &unit.work {
            Work::Command(command) => format!("{:?}", command()),
            _ => panic!("{} is not a command", unit.name),
        };
        for (a, b) in seeds(1_000_000).iter().zip(&seeds(2_000_000)) {
            assert_eq!(a.name, b.name);
            assert_eq!(command(a) == command(b), !a.is_in("sim::new_seeds"), "{}", a.name);
        }
    }
}
