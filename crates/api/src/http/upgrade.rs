//! The handler of `/v1/upgrade`.

use super::{Context, response};
use crate::codes;
use axum::{body::Body, extract::Extension};
use response::{Response, finish};

/// Executes a [`crate::upgrade::UpgradeRequest`].
pub(crate) async fn submit(Extension(shared): Extension<Context>, body: Body) -> Response {
    let result = async {
        let request = serde_json::from_value(response::read_json(body).await?).map_err(|why| {
            codes::BAD_REQUEST.error("nothing was upgraded", format!("invalid request body: {why}"))
        })?;
        Ok(response::json(200, &shared.execute(request, |it| shared.backend.upgrade(it)).await?))
    };
    finish(result.await)
}
