//! Refuses to start among members of a release before 0.4.0.
//!
//! The check precedes every write, so the previous release can use the member directory again. It
//! does not contact the guard, and a running database continues as with a stopped agent.

use crate::peer::level::LevelCheck;
use anyhow::Result;
use futures_util::future::join_all;
use sempre_api::codes;
use sempre_member::{MemberDir, MemberIdentity};
use sempre_model::{FeatureLevel, MemberId};
use sempre_net::{Peers, RpcError};
use std::{sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};

/// An agent that has not answered within this time counts as stopped.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// The interval between calls to an agent that is unreachable or still starts.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// Fails if the directory is below level 4, and an older agent answers. `peers` must send no claim
/// yet, because the receiver would call back a port that is not open.
pub async fn refuse(dir: &MemberDir, me: &MemberIdentity, peers: &Arc<Peers>) -> Result<()> {
    // A directory gets the level once all members have supported it, or after this check.
    if me.format >= FeatureLevel::OLDEST {
        return Ok(());
    }
    let members = dir.members();
    peers.set_members(&members);
    let levels = LevelCheck::new(peers.clone());
    let others = Vec::from_iter(members.iter().map(|it| &it.name).filter(|it| **it != me.name));
    let calls = others.iter().map(|name| timeout(ANSWER_WITHIN, is_older(&levels, name)));
    let answers = others.iter().zip(join_all(calls).await);
    let older = answers.filter(|(_, is_older)| matches!(is_older, Ok(true)));
    let older = Vec::from_iter(older.map(|(name, _)| name.as_str()));
    if older.is_empty() {
        return Ok(());
    }
    let what = format!("{} was not started, and nothing was changed", me.name);
    let why = format!("a release before 0.4.0 runs on: {}", older.join(", "));
    Err(codes::OLDER_MEMBER.error(what, why).into())
}

async fn is_older(levels: &Arc<LevelCheck>, name: &MemberId) -> bool {
    loop {
        match levels.check(name, ANSWER_WITHIN).await {
            Ok(()) => return false,
            Err(RpcError::Refused(_)) => return true,
            Err(_) => sleep(RETRY_AFTER).await,
        }
    }
}
