//! The handlers of `/v1/site`.

use super::{Context, response};
use crate::{codes, site::site_status};
use axum::{body::Body, extract::Extension};
use response::{Response, finish};

pub(crate) async fn status(Extension(shared): Extension<Context>) -> Response {
    response::json(200, &site_status(&shared.backend.snapshot()))
}

/// Executes a [`crate::site::SiteRequest`].
pub(crate) async fn submit(Extension(shared): Extension<Context>, body: Body) -> Response {
    let result = async {
        let request = serde_json::from_value(response::read_json(body).await?).map_err(|why| {
            codes::BAD_REQUEST.error("nothing was changed", format!("invalid request body: {why}"))
        })?;
        Ok(response::json(200, &shared.execute(request, |it| shared.backend.site(it)).await?))
    };
    finish(result.await)
}
