//! Handlers that browse a file snapshot and download a file.

use crate::{
    Request,
    pages::not_found,
    view::{self, Page},
};
use axum::{
    body::Body,
    extract::{Path, RawQuery},
    http::header,
    response::{Html, IntoResponse, Response},
};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use sempre_api::{codes, http::error_response};
use sempre_model::{
    access::Role,
    backup::browse::{BrowseRequest, SnapshotEntry},
};
use std::{ffi::OsString, io, os::unix::ffi::OsStringExt};
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    sync::OwnedSemaphorePermit,
};

/// The number of concurrent requests. Each has a process that loads the index.
pub const READERS_MAX: usize = 4;

/// The query is the percent-encoded path, which need not be UTF-8.
pub async fn serve(
    request: Request,
    Path((repository, set, snapshot, verb)): Path<(String, String, String, String)>,
    RawQuery(path): RawQuery,
) -> Response {
    let with_content = match verb.as_str() {
        "list" => false,
        "download" => true,
        _ => return not_found(),
    };
    let path = OsString::from_vec(percent_decode_str(path.as_deref().unwrap_or("/")).collect());
    let browse = BrowseRequest { repository, set, snapshot, path, with_content };
    let Ok(slot) = request.console.readers.clone().try_acquire_owned() else {
        return error_response(&codes::BUSY.error(
            "nothing was read",
            format!("{READERS_MAX} other requests are reading snapshots"),
        ));
    };
    let entries = match request.permit().browse(browse.clone()).await {
        Ok((entries, content)) if with_content => {
            return entries.first().map_or_else(not_found, |it| download(it, content, slot));
        }
        Err(error) if with_content => return error_response(&error),
        found => found.map(|(entries, _)| entries),
    };
    let view = request.view();
    let content = view
        .refusal(Page::Files, Role::Admin)
        .unwrap_or_else(|| view::files::render(&browse, &entries));
    let frame =
        if view.may_read { view::frame(&view, Page::Files, content) } else { view::locked() };
    Html(view::document(&view, Page::Files, frame).into_string()).into_response()
}

fn download(
    entry: &SnapshotEntry,
    content: impl AsyncRead + Send + Unpin + 'static,
    slot: OwnedSemaphorePermit,
) -> Response {
    let name = std::path::Path::new(&entry.path).file_name().unwrap_or_default().to_string_lossy();
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
        (header::CONTENT_LENGTH, entry.bytes.to_string()),
        (
            header::CONTENT_DISPOSITION,
            format!(
                "attachment; filename*=UTF-8''{}",
                utf8_percent_encode(&name, NON_ALPHANUMERIC)
            ),
        ),
    ];
    let chunks = futures_util::stream::try_unfold(
        (content.take(entry.bytes), slot),
        |(mut content, slot)| async move {
            let mut chunk = Vec::with_capacity(64 << 10);
            match content.read_buf(&mut chunk).await? {
                0 if content.limit() > 0 => Err(io::Error::from(io::ErrorKind::UnexpectedEof)),
                count => Ok((count > 0).then_some((chunk, (content, slot)))),
            }
        },
    );
    (headers, Body::from_stream(chunks)).into_response()
}
