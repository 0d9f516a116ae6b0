//! The handler of `/v1/upgrade`.

use super::{Context, action_permit, auth, response};
use crate::codes;
use axum::{body::Body, extract::State};
use http::HeaderMap;
use response::{Response, finish};

/// Executes a [`crate::upgrade::UpgradeRequest`].
pub(crate) async fn submit(
    State(shared): State<Context>,
    headers: HeaderMap,
    body: Body,
) -> Response {
    let result = async {
        auth::check(&shared, &headers)?;
        let request = serde_json::from_value(response::read_json(body).await?).map_err(|why| {
            codes::BAD_REQUEST.error("nothing was upgraded", format!("invalid request body: {why}"))
        })?;
        let _permit = action_permit(&shared)?;
        Ok(response::json(200, &shared.backend.upgrade(request).await?))
    };
    finish(result.await)
}
