//! The check of the server's settings: defaults of sempre that can harm other programs, and tuning.

use super::{Level, Report};
use crate::{cluster::config::ServerSettings, connect, engines};
use sempre_engine::member_settings::{self, Parameters};
use sempre_member::Config;
use sempre_model::Engine;

const CHECK: &str = "settings";

/// Reads the cluster's parameters, and reports the driver's advice on them.
pub async fn check(config: &Config, engine: Engine, report: &mut Report) {
    let driver = engines::driver(engine);
    let all = driver.0.map(|it| it.setting_advice()).unwrap_or_default();
    if all.is_empty() {
        return;
    }
    let Some(cluster) = cluster_parameters(config).await else {
        let fix = "run the command as root or as the member's user, while an agent runs";
        report.add(Level::Skipped, CHECK, "the cluster's parameters could not be read", fix);
        return;
    };
    // The agent does not start with invalid parameters of its own, and says why.
    let own = member_settings::check(driver, &config.tags, &config.parameters).unwrap_or_default();
    let parameters = member_settings::merge(&cluster, &own);
    for advice in all.iter().filter(|advice| advice.applies(&parameters)) {
        let level = if advice.when.is_none() { Level::Warning } else { Level::Advice };
        let arguments = advice.arguments();
        let fix = format!(
            "run `sempre config set {arguments}`, then `sempre restart --rolling --pending`"
        );
        report.add(level, CHECK, advice.what, &fix);
    }
    report.otherwise_ok(CHECK, "no setting of the server needs a change");
}

async fn cluster_parameters(config: &Config) -> Option<Parameters> {
    Some(ServerSettings::of(&connect::client_of(config).ok()?).await.ok()?.parameters)
}
