//! Handlers of the pages, the dialogs and the static files.

use crate::{
    Request,
    view::{self, Page, View, dialogs},
};
use axum::{
    extract::{Path, Query},
    http::header,
    response::{Html, IntoResponse, Response},
};
use sempre_api::{codes, http::error_response, status::status};
use sempre_model::access::Role;
use serde::Deserialize;

impl Request {
    pub(crate) fn view(&self) -> View {
        let snapshot = self.console.gateway.backend().snapshot();
        let permit = self.permit();
        let (caller, may_read) = (permit.caller().cloned(), permit.may_read());
        let is_private = self.connection.is_private();
        View { status: status(&snapshot), snapshot, caller, may_read, is_private }
    }

    /// Renders the part of a page that changes.
    pub(crate) async fn render(&self, page: Page) -> (View, maud::Html) {
        let view = self.view();
        if !view.may_read {
            return (view, view::locked());
        }
        let backend = self.console.gateway.backend();
        let content = match page {
            _ if !view.status.engine.has_database()
                && (page == Page::Overview || !page.is_offered(&view)) =>
            {
                view::copies::machine(&view)
            }
            Page::Overview => view::overview::render(&view),
            Page::History => {
                let replays = backend.replays(0).await;
                view::history::render(&view, &replays)
            }
            Page::Backups | Page::Files => {
                let listings = self.console.listings.get(&self.console.gateway, &view).await;
                view::backups::render(&view, &listings)
            }
            Page::Graphs => view::graphs::render(&view, &backend.usage()),
            Page::Settings => view::settings::render(&view),
            Page::Audit => view
                .refusal(page, Role::Viewer)
                .unwrap_or_else(|| view::audit::render(&backend.audit_log())),
            Page::Undo => match view.refusal(page, Role::Admin) {
                Some(refusal) => refusal,
                None => {
                    let listings = self.console.listings.get(&self.console.gateway, &view).await;
                    view::undo::render(&view, &listings, &backend.undo_state())
                }
            },
            Page::Plans => view::plans::render(&view, &backend.plan_reports().reports),
            Page::Routing => {
                let clients = view.has(Role::Viewer).then(|| backend.clients());
                view::routing::render(&view, &backend.pools(), clients.as_deref())
            }
        };
        let markup = view::frame(&view, page, view.without_secrets(content));
        (view, markup)
    }
}

pub async fn overview(request: Request) -> Response {
    page(request, Path(Page::Overview.name().to_owned())).await
}

pub async fn page(request: Request, Path(name): Path<String>) -> Response {
    let Some(page) = Page::named(&name) else { return not_found() };
    let (view, frame) = request.render(page).await;
    Html(view::document(&view, page, frame).into_string()).into_response()
}

/// The member or repository that a dialog is about.
#[derive(Deserialize)]
pub struct Subject {
    #[serde(default)]
    of: String,
}

/// Returns the contents of a confirmation dialog, or the login form if there is no session.
pub async fn dialog(
    request: Request,
    Path(name): Path<String>,
    Query(subject): Query<Subject>,
) -> Response {
    let view = request.view();
    let markup = if !request.connection.may_write {
        let host = request.headers.get(header::HOST).and_then(|host| host.to_str().ok());
        Some(dialogs::needs_https(host))
    } else if view.caller.is_none() || name == "login" {
        Some(dialogs::login(&view))
    } else {
        dialogs::confirmation(&view, &name, &subject.of)
    };
    markup.map_or_else(not_found, |markup| Html(markup.into_string()).into_response())
}

pub async fn asset(Path(name): Path<String>) -> Response {
    let (content_type, text) = match name.as_str() {
        "console.css" => ("text/css; charset=utf-8", include_str!("../assets/console.css")),
        "console.js" => ("text/javascript; charset=utf-8", include_str!("../assets/console.js")),
        "icon.svg" => ("image/svg+xml", include_str!("../assets/icon.svg")),
        _ => return not_found(),
    };
    ([(header::CONTENT_TYPE, content_type)], text).into_response()
}

pub fn not_found() -> Response {
    let why = "the console has no page, member or repository of this name";
    error_response(&codes::NO_SUCH_PAGE.error("nothing was found", why).next("Open /ui."))
}
