//! Handlers of `/v1/compare`.

use super::{Context, response};
use crate::codes;
use axum::{body::Body, extract::Extension};
use response::{Response, finish};

/// Returns the stored results.
pub(crate) async fn stored(Extension(shared): Extension<Context>) -> Response {
    response::json(200, &shared.backend.snapshot().record.comparisons)
}

/// Starts or polls a comparison.
pub(crate) async fn submit(Extension(shared): Extension<Context>, body: Body) -> Response {
    let result = async {
        let request = serde_json::from_value(response::read_json(body).await?).map_err(|why| {
            codes::BAD_REQUEST.error("nothing was compared", format!("invalid request body: {why}"))
        })?;
        Ok(response::json(200, &shared.execute(request, |it| shared.backend.compare(it)).await?))
    };
    finish(result.await)
}
