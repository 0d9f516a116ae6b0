//! Keeps the members that do not support [`FeatureLevel::OLDEST`] out of Raft and the heartbeats.
//!
//! The cluster's level may have been raised while such a member was down. Its binary would drop parts
//! of the log entries, and apply them differently. It therefore gets none, and has no vote.

use super::{FEATURE_LEVEL, REPLAYS};
use bytes::Bytes;
use sempre_engine::peer_call::{read, write};
use sempre_fs_util::locked;
use sempre_model::{ClusterState, Condition, FeatureLevel, MemberId, Warning};
use sempre_net::{CallError, Peers, RpcError};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

/// Knows which other members support the level.
pub struct LevelCheck {
    peers: Arc<Peers>,
    is_supported: Mutex<BTreeMap<MemberId, bool>>,
}

/// The answer to a member or a site with an older release.
pub fn refusal(name: impl std::fmt::Display) -> RpcError {
    RpcError::Refused(format!("{name} runs a release of sempre before 0.4.0; upgrade sempre there"))
}

impl LevelCheck {
    pub fn new(peers: Arc<Peers>) -> Arc<Self> {
        Arc::new(Self { peers, is_supported: Mutex::default() })
    }

    /// Fails unless the member supports the level. The member is called until it has done so once.
    pub async fn check(
        self: &Arc<Self>,
        name: &MemberId,
        within: Duration,
    ) -> Result<(), RpcError> {
        if locked(&self.is_supported).get(name) == Some(&true) {
            return Ok(());
        }
        // The task stores the answer even if the caller's time limit has ended.
        let (this, name) = (self.clone(), name.clone());
        let task = tokio::spawn(async move {
            let is_supported = this.ask(&name, within).await?;
            if locked(&this.is_supported).insert(name.clone(), is_supported) != Some(false)
                && !is_supported
            {
                tracing::warn!(member = %name, "refusing a member with a release before 0.4.0");
            }
            if is_supported { Ok(()) } else { Err(refusal(name)) }
        });
        task.await.map_err(|_| RpcError::Busy("stopping".into()))?
    }

    async fn ask(&self, name: &MemberId, within: Duration) -> Result<bool, RpcError> {
        let call = async |method: &str, body: Bytes| match self
            .peers
            .call(name, method, body, within)
            .await
        {
            Ok(answer) => Ok(Some(answer)),
            Err(CallError::Answered { error: RpcError::UnknownMethod(_), .. }) => Ok(None),
            Err(error) => Err(RpcError::Busy(error.to_string())),
        };
        match call(FEATURE_LEVEL, Bytes::new()).await? {
            Some(answer) => Ok(read::<FeatureLevel>(&answer)? >= FeatureLevel::OLDEST),
            // 0.4.0 does not tell its level. It added this call, which only reads.
            None => Ok(call(REPLAYS, write(&u64::MAX)?).await?.is_some()),
        }
    }

    /// A warning for each member that was refused when it last answered.
    pub fn warnings(&self, state: &ClusterState) -> Vec<Warning> {
        let known = locked(&self.is_supported);
        let refused = state.members.keys().filter(|name| known.get(name) == Some(&false));
        let warning = |name: &MemberId| {
            Condition::AgentTooOld.of(name).warning(
                format!("{name} runs a version of sempre that is too old for this cluster"),
                "the other members refuse a release before 0.4.0",
                format!("stop the agent of {name}, upgrade sempre there, and start it"),
            )
        };
        refused.map(warning).collect()
    }
}
