//! Handlers of `/v1/compare`.

use super::{Context, auth, response};
use crate::codes;
use axum::{body::Body, extract::State};
use http::HeaderMap;
use response::{Response, finish};

/// Returns the stored results.
pub(crate) async fn stored(State(shared): State<Context>) -> Response {
    response::json(200, &shared.backend.snapshot().record.comparisons)
}

/// Starts or polls a comparison.
pub(crate) async fn submit(
    State(shared): State<Context>,
    headers: HeaderMap,
    body: Body,
) -> Response {
    let result = async {
        auth::check(&shared, &headers)?;
        let request = serde_json::from_value(response::read_json(body).await?).map_err(|why| {
            codes::BAD_REQUEST.error("nothing was compared", format!("invalid request body: {why}"))
        })?;
        Ok(response::json(200, &shared.backend.compare(request).await?))
    };
    finish(result.await)
}
