//! Handlers of `/v1/plans`.

use super::{Context, response};
use crate::codes;
use axum::{body::Body, extract::Extension};
use response::{Response, finish};

/// Lists the reports.
pub(crate) async fn list(Extension(shared): Extension<Context>) -> Response {
    response::json(200, &*shared.backend.plan_reports())
}

/// Stores a report.
pub(crate) async fn submit(Extension(shared): Extension<Context>, body: Body) -> Response {
    let result = async {
        let report = serde_json::from_value(response::read_json(body).await?).map_err(|why| {
            codes::BAD_REQUEST
                .error("the report was rejected", format!("invalid request body: {why}"))
        })?;
        shared.execute(report, |it| shared.backend.add_plan_report(it)).await?;
        Ok(response::json(200, &serde_json::json!({})))
    };
    finish(result.await)
}
