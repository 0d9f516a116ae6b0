//! The stream of server-sent events that keeps an open page current.

use crate::{Request, pages::not_found, view::Page};
use axum::{
    extract::Path,
    response::{IntoResponse, Response, Sse, sse::Event},
};
use sempre_api::{codes, http::error_response, units::show_time_short};
use serde_json::json;
use std::{convert::Infallible, time::Duration};
use tokio::{sync::OwnedSemaphorePermit, time::Instant};

/// The maximum number of open pages on one member. It limits the CPU time spent on rendering.
pub const STREAMS_MAX: usize = 32;
/// The time between two events. The script reports a lost member after it has missed a few.
const INTERVAL: Duration = Duration::from_secs(1);
/// The lifetime of a stream, after which the script opens another. A write to a browser that has
/// disappeared from the network does not fail, so only this frees its place.
const LIFETIME: Duration = Duration::from_secs(300);

struct Stream {
    request: Request,
    page: Page,
    /// The HTML that the browser has.
    sent: String,
    ends: Instant,
    _permit: OwnedSemaphorePermit,
}

impl Stream {
    /// The next event. It has the member's time, and the page if that has changed.
    async fn next(mut self) -> Option<(Result<Event, Infallible>, Self)> {
        if !self.sent.is_empty() {
            let stopping = self.request.connection.stopping.wait_for(|stopping| *stopping);
            let stops = tokio::time::timeout(INTERVAL, stopping).await.is_ok();
            if stops || Instant::now() >= self.ends {
                return None;
            }
        }
        let (view, markup) = self.request.render(self.page).await;
        let html = markup.into_string();
        let data = json!({
            "time": show_time_short(view.now()),
            "html": (html != self.sent).then_some(&html),
        });
        self.sent = html;
        Some((Ok(Event::default().data(data.to_string())), self))
    }
}

pub async fn stream(request: Request, Path(name): Path<String>) -> Response {
    let Some(page) = Page::named(&name) else { return not_found() };
    let Ok(_permit) = request.console.streams.clone().try_acquire_owned() else {
        let why = format!("this member already updates {STREAMS_MAX} console pages");
        let error = codes::BUSY.error("the page is not updated", why);
        return error_response(&error.next("Close a page, or use another member's console."));
    };
    let (sent, ends) = (String::new(), Instant::now() + LIFETIME);
    let stream = Stream { request, page, sent, ends, _permit };
    let events = Sse::new(futures_util::stream::unfold(stream, Stream::next));
    // The header keeps nginx from buffering the events.
    ([("x-accel-buffering", "no")], events).into_response()
}
