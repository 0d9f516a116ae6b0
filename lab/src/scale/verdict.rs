//! Judges the runs at the full size and at a tenth.

use super::{Measurement, Outcome, Step};

/// The limit for the resident memory of one sempre process.
const MEMORY_MAX_MB: u64 = 256;
/// A shorter stall at a tenth counts as this long, because scheduling alone causes such pauses.
const STALL_NOISE_MS: u64 = 50;
const SIZE_RATIO: u64 = 10;

/// The result of one requirement.
#[derive(Clone, Debug)]
pub struct Verdict {
    /// The requirement.
    pub requirement: &'static str,
    /// Its violations; empty if it is met.
    pub violations: Vec<String>,
}

/// The requirements that each run must meet, whatever the machine's speed.
pub fn of_each(outcomes: [&Outcome; 2]) -> Vec<Verdict> {
    let verdict = |requirement, violations: fn(&Measurement) -> Vec<String>| {
        let mut all = Vec::new();
        for outcome in outcomes {
            for measured in &outcome.measurements {
                let place = format!("{} at {} MB", measured.step.name(), outcome.size.megabytes);
                all.extend(violations(measured).iter().map(|what| format!("{place}: {what}")));
            }
        }
        Verdict { requirement, violations: all }
    };
    fn counted(count: u64, what: &str) -> Vec<String> {
        Vec::from_iter((count > 0).then(|| format!("{count} {what}")))
    }
    let peaks = outcomes.iter().flat_map(|outcome| &outcome.peaks_kb);
    let large = peaks.filter(|(_, kb)| **kb >= MEMORY_MAX_MB * 1_024);
    vec![
        verdict("no false failover", |m| counted(m.extra_generations, "unexplained generations")),
        verdict("no lost row and no second primary", |m| m.failures.clone()),
        verdict("no lost session", |m| counted(m.sessions_lost, "sessions")),
        Verdict {
            requirement: "each sempre process under 256 MB",
            violations: large.map(|(name, kb)| format!("`{name}`: {} MB", kb / 1_024)).collect(),
        },
    ]
}

/// The requirements for the ratios of the two runs.
pub fn of_ratios(tenth: &Outcome, full: &Outcome) -> Vec<Verdict> {
    let stalls = Step::ALL.into_iter().filter(|step| step.interrupts_writes()).filter_map(|step| {
        let (small, large) = (tenth.stall_ms(step)?, full.stall_ms(step)?);
        (large > 2 * small.max(STALL_NOISE_MS)).then(|| growth(step, small, large))
    });
    let times = Step::ALL.into_iter().filter_map(|step| {
        let (small, large) = (tenth.took_ms(step)?, full.took_ms(step)?);
        (large > SIZE_RATIO * small).then(|| growth(step, small, large))
    });
    vec![
        Verdict { requirement: "stalls at most double", violations: stalls.collect() },
        Verdict { requirement: "time grows no faster than the data", violations: times.collect() },
    ]
}

fn growth(step: Step, small_ms: u64, large_ms: u64) -> String {
    format!("{}: from {small_ms} ms to {large_ms} ms", step.name())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{engine::Engine, scale::Size};

    fn outcome(step: Step, took_ms: u64, stall_ms: u64) -> Outcome {
        let measured = Measurement { stall_ms: Some(stall_ms), ..Measurement::new(step, took_ms) };
        let (size, peaks_kb) = (Size::full(Engine::Mysql), [("run".into(), 1_024)].into());
        Outcome { size, measurements: vec![measured], peaks_kb }
    }

    fn violated(verdicts: Vec<Verdict>) -> Vec<&'static str> {
        let failed = verdicts.into_iter().filter(|verdict| !verdict.violations.is_empty());
        failed.map(|verdict| verdict.requirement).collect()
    }

    #[test]
    fn stall_may_double_and_time_may_grow_tenfold() {
        let judge = |step, took_ms, stall_ms| {
            violated(of_ratios(&outcome(step, 1_000, 200), &outcome(step, took_ms, stall_ms)))
        };
        assert!(judge(Step::Switchover, 10_000, 400).is_empty());
        assert_eq!(judge(Step::Switchover, 1_000, 401), ["stalls at most double"]);
        assert_eq!(judge(Step::Backup, 10_001, 401), ["time grows no faster than the data"]);
    }

    #[test]
    fn violation_at_either_size_fails_its_requirement() {
        let (good, mut bad) = (outcome(Step::Join, 1, 1), outcome(Step::Join, 1, 1));
        assert!(violated(of_each([&good, &good])).is_empty());
        bad.peaks_kb.insert("worker".into(), MEMORY_MAX_MB * 1_024);
        let measured = &mut bad.measurements[0];
        (measured.extra_generations, measured.sessions_lost) = (1, 1);
        measured.failures.push("1 acknowledged rows lost".into());
        assert_eq!(violated(of_each([&bad, &good])).len(), 4);
        assert_eq!(violated(of_each([&good, &bad])).len(), 4);
    }
}
