//! Property: decoders do not panic or read past the body, and their output is bounded by its size.

use sempre_wire::pg::{
    Authentication, Backend, BindNames, Fields, FirstHead, FirstPacket, Parse, SaslInitialResponse,
    frontend,
};

/// All decoders over one body.
pub fn any(tag: u8, body: &[u8]) {
    if let Ok(parameters) = frontend::bind_parameters(body) {
        let names = BindNames::decode(body).expect("a Bind has names");
        assert_eq!(names.size, names.portal.len() + names.statement.len() + 2);
        assert!(names.size + parameters.count() * 4 <= body.len());
    }
    if let Ok(parse) = Parse::decode(body) {
        assert_eq!(Parse::name_of(body), Ok(parse.name));
    }
    match Backend::decode(tag, body) {
        Ok(Backend::DataRow(columns)) => {
            let announced = columns.len();
            assert_eq!(columns.count(), announced);
        }
        Ok(Backend::ErrorResponse(fields) | Backend::NoticeResponse(fields)) => {
            assert!(fields.iter().count() <= body.len());
            let _ = (fields.code(), fields.is_fatal(), fields.is_cancelled_sync_wait());
        }
        Ok(Backend::Authentication(Authentication::Sasl(mechanisms))) => {
            assert!(mechanisms.iter().count() <= body.len());
        }
        _ => {}
    }
    assert!(Fields::of_head(body).iter().count() <= body.len());
    let _ = frontend::password(body);
    let _ = SaslInitialResponse::decode(body);
    let _ = FirstPacket::parse(body);
    if let Some(head) = body.first_chunk() {
        let _ = FirstHead::read(*head);
    }
}
