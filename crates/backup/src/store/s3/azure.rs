//! Adds a checksum to each upload to Azure. The service verifies an upload only if the request has
//! one, and `object_store` sends none.

use super::Tried;
use async_trait::async_trait;
use base64::{Engine, engine::general_purpose::STANDARD};
use http::{HeaderValue, Method, header::AUTHORIZATION};
use http_body_util::BodyExt;
use md5::{Digest, Md5};
use object_store::{
    ClientOptions,
    azure::{AzureAccessKey, AzureAuthorizer, AzureCredential},
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
        HttpService, ReqwestConnector,
    },
};
use std::{fmt, sync::Arc};

/// An HTTP client that sends `Content-MD5` with each PUT.
#[derive(Clone)]
pub(super) struct ChecksumClient {
    http: HttpClient,
    account: String,
    credential: Arc<AzureCredential>,
}

impl fmt::Debug for ChecksumClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ChecksumClient({})", self.account)
    }
}

impl ChecksumClient {
    pub fn new(account: &str, key: &str, options: &ClientOptions) -> Tried<Self> {
        Ok(Self {
            http: ReqwestConnector::default().connect(options)?,
            account: account.to_owned(),
            credential: Arc::new(AzureCredential::AccessKey(AzureAccessKey::try_new(key)?)),
        })
    }
}

impl HttpConnector for ChecksumClient {
    fn connect(&self, _options: &ClientOptions) -> Tried<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for ChecksumClient {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if request.method() == Method::PUT {
            let body = request.body().clone();
            let content = body.collect().await?.to_bytes();
            let checksum = HeaderValue::from_str(&STANDARD.encode(Md5::digest(&content)))
                .map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
            request.headers_mut().insert("content-md5", checksum);
            // The signature covers the checksum, so the request is signed again.
            request.headers_mut().remove(AUTHORIZATION);
            AzureAuthorizer::new(&self.credential, &self.account)
                .try_authorize(&mut request)
                .map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        }
        self.http.execute(request).await
    }
}
