//! Handlers of `/v1/backups`.

use super::{Context, response};
use crate::{backup::BackupRequest, codes};
use axum::{
    body::Body,
    extract::{Extension, OriginalUri},
};
use response::{Query, Response, finish};

/// Lists the backups, optionally of one repository.
pub(crate) async fn list(
    Extension(shared): Extension<Context>,
    OriginalUri(uri): OriginalUri,
) -> Response {
    let repository = Query::of(&uri).get("repository").map(str::to_owned);
    finish(shared.list_backups(repository).await.map(|list| response::json(200, &list)))
}

/// Executes a [`BackupRequest`].
pub(crate) async fn submit(Extension(shared): Extension<Context>, body: Body) -> Response {
    let result = async {
        let body = response::read_json(body).await?;
        let request: BackupRequest = serde_json::from_value(body).map_err(|why| {
            codes::BAD_REQUEST
                .error("the backup request was rejected", format!("invalid request body: {why}"))
        })?;
        Ok(response::json(200, &shared.backups(request).await?))
    };
    finish(result.await)
}
