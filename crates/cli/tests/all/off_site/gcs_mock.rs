//! Test fixture: the part of Google Cloud Storage's XML API that sempre uses. It checks no credentials.

use axum::{
    Router,
    body::Bytes,
    extract::{DefaultBodyLimit, Path, RawQuery, State},
    http::{HeaderMap, Method, StatusCode},
    response::{IntoResponse, Response},
    routing::any,
};
use jiff::Timestamp;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

/// A small page makes the client continue its listings.
const PAGE: usize = 10;

type Objects = Arc<Mutex<BTreeMap<String, (Bytes, Timestamp, HeaderMap)>>>;

pub fn router() -> Router {
    Router::new()
        .route("/bucket", any(list))
        .route("/bucket/{*key}", any(object))
        .layer(DefaultBodyLimit::disable())
        .with_state(Objects::default())
}

async fn list(State(all): State<Objects>, RawQuery(query): RawQuery) -> String {
    let (all, query) = (all.lock().unwrap(), query.unwrap().replace("%2F", "/"));
    let value = |name| query.split('&').find_map(|it| it.strip_prefix(name)).unwrap_or("");
    let (prefix, after) =
        (value("prefix="), value("start-after=").max(value("continuation-token=")));
    let entries = BTreeMap::from_iter(all.iter().filter_map(|(key, (content, at, _))| {
        Some(
            match key.strip_prefix(prefix)?.split_once('/').filter(|_| value("delimiter=") == "/") {
                Some((dir, _)) => (
                    format!("{prefix}{dir}/"),
                    format!("<CommonPrefixes><Prefix>{prefix}{dir}/</Prefix></CommonPrefixes>"),
                ),
                None => {
                    let fields =
                        format!("<Size>{}</Size><LastModified>{at}</LastModified>", content.len());
                    (key.clone(), format!("<Contents><Key>{key}</Key>{fields}</Contents>"))
                }
            },
        )
    }));
    let (keys, mut page): (Vec<_>, Vec<_>) =
        entries.into_iter().filter(|(key, _)| key.as_str() > after).take(PAGE).unzip();
    page.sort();
    page.extend(
        keys.get(PAGE - 1).map(|it| format!("<NextContinuationToken>{it}</NextContinuationToken>")),
    );
    format!("<ListBucketResult>{}</ListBucketResult>", page.concat())
}

async fn object(
    State(all): State<Objects>,
    Path(key): Path<String>,
    method: Method,
    asked: HeaderMap,
    body: Bytes,
) -> Response {
    let mut all = all.lock().unwrap();
    if method == Method::PUT {
        if all.contains_key(&key)
            && asked.get("x-goog-if-generation-match").is_some_and(|it| it == "0")
        {
            return StatusCode::PRECONDITION_FAILED.into_response();
        }
        let metadata = asked.iter().filter(|(name, _)| name.as_str().starts_with("x-goog-meta-"));
        all.insert(
            key.clone(),
            (
                body,
                Timestamp::now(),
                metadata.map(|(name, value)| (name.clone(), value.clone())).collect(),
            ),
        );
    }
    let found = if method == Method::DELETE { all.remove(&key) } else { all.get(&key).cloned() };
    let Some((content, at, metadata)) = found else { return StatusCode::NOT_FOUND.into_response() };
    let version = at.as_microsecond().to_string();
    let headers = (
        metadata,
        [
            ("etag", version.clone()),
            ("x-goog-generation", version),
            ("last-modified", at.strftime("%a, %d %b %Y %T GMT").to_string()),
        ],
    );
    let range =
        asked.get("range").and_then(|it| it.to_str().ok()?.strip_prefix("bytes=")?.split_once('-'));
    match range
        .map(|(first, last)| (first.parse::<usize>().unwrap(), last.parse().unwrap_or(usize::MAX)))
    {
        _ if !method.is_safe() => (headers, ()).into_response(),
        None => (headers, content).into_response(),
        Some((first, _)) if first >= content.len() => {
            StatusCode::RANGE_NOT_SATISFIABLE.into_response()
        }
        Some((first, last)) => {
            let last = last.min(content.len() - 1);
            let range = [("content-range", format!("bytes {first}-{last}/{}", content.len()))];
            (StatusCode::PARTIAL_CONTENT, headers, range, content.slice(first..=last))
                .into_response()
        }
    }
}
