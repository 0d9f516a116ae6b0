//! Compares the OpenAPI document with the routes and the status that the server has.

use super::rig;
use sempre_api::http::ROUTES;
use serde_json::Value;
use std::collections::BTreeSet;

#[tokio::test]
async fn openapi_document_matches_the_routes() {
    let rig = rig("m1");
    let document = rig.get("/v1/openapi.json").await;
    let described: BTreeSet<(String, String)> = document["paths"]
        .as_object()
        .unwrap()
        .iter()
        .flat_map(|(path, methods)| {
            methods.as_object().unwrap().keys().map(|method| (method.clone(), path.clone()))
        })
        .collect();
    let served: BTreeSet<_> =
        ROUTES.iter().map(|(method, path)| ((*method).to_owned(), (*path).to_owned())).collect();
    assert_eq!(described, served);
    let actions = "access applications undo switchover failover pause resume maintenance restart \
                   reload webhooks reinit remove token rotate operations";
    for name in actions.split(' ') {
        assert!(served.contains(&("post".into(), format!("/v1/{name}"))), "{name}");
    }
    // Every reference resolves, and every operation has a summary and responses.
    let text = document.to_string();
    for reference in text.split("\"#/components/schemas/").skip(1) {
        let name = reference.split('"').next().unwrap();
        assert!(document["components"]["schemas"][name].is_object(), "{name}");
    }
    for (method, path) in served {
        let operation = &document["paths"][&path][&method];
        assert!(operation["summary"].is_string() && operation["responses"].is_object(), "{path}");
    }
    // The schema of the status has exactly its fields.
    let fields =
        |value: &Value| value.as_object().unwrap().keys().cloned().collect::<BTreeSet<_>>();
    let status = rig.get("/v1/status").await;
    let schemas = &document["components"]["schemas"];
    // Only a paired cluster has the field `site`.
    let mut present = fields(&status);
    assert!(["site", "tie_breaker", "ndb"].into_iter().all(|it| present.insert(it.into())));
    // An empty list is omitted.
    for list in ["unreplicated", "operations", "copies", "protected", "machines"] {
        assert!(present.insert(list.into()));
    }
    assert_eq!(fields(&schemas["Status"]["properties"]), present);
    let mut present = fields(&status["members"][0]);
    // This member has not reported on its pages.
    assert!(present.insert("integrity".into()));
    assert_eq!(fields(&schemas["Member"]["properties"]), present);
    rig.server.shutdown().await;
}
