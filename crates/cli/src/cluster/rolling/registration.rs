//! Makes a rolling restart known to the cluster, so that no conflicting operation begins.

use crate::terminal::fail::Fail;
use sempre_api::{Action, Client, ClientError, codes, operations::OperationRequest};
use sempre_model::operation::RENEW_WITHIN_MS;
use std::time::Duration;
use tokio::time::sleep;

const RENEW_INTERVAL: Duration = Duration::from_millis(RENEW_WITHIN_MS / 6);

/// A registered rolling restart.
pub struct Registration<'a> {
    client: &'a Client,
    id: u64,
}

impl<'a> Registration<'a> {
    /// Registers the rolling restart. An earlier one stops before its next step.
    pub async fn begin(client: &'a Client, force: bool) -> Result<Self, Fail> {
        let request = Action::Operation(OperationRequest::BeginRollingRestart { force });
        let id = client.act(&request).await?.operation;
        let id = id.ok_or_else(|| {
            Fail::coded(
                codes::BAD_ANSWER,
                "it was not registered",
                "the member returned no operation",
            )
        })?;
        Ok(Self { client, id })
    }

    /// Fails if the rolling restart has been cancelled, or has expired.
    pub async fn renew(&self) -> Result<(), Fail> {
        let id = self.id;
        match self
            .client
            .act(&Action::Operation(OperationRequest::RenewRollingRestart { id }))
            .await
        {
            Err(ClientError::Refused(error)) if error.code == codes::NOTHING_TO_CANCEL => {
                Err(Fail::coded(codes::REFUSED, "it may not continue", error.why))
            }
            // A cluster that accepts no change accepts no further step either.
            _ => Ok(()),
        }
    }

    /// Renews the registration while `work` runs, and stores its outcome.
    pub async fn run<T>(&self, work: impl Future<Output = Result<T, Fail>>) -> Result<T, Fail> {
        let renewals = async {
            loop {
                sleep(RENEW_INTERVAL).await;
                self.renew().await?;
            }
        };
        let result = tokio::select! {
            result = work => result,
            ended = renewals => ended,
        };
        let (id, failure) = (self.id, result.as_ref().err().map(Fail::summary));
        let request = Action::Operation(OperationRequest::EndRollingRestart { id, failure });
        if let (Err(error), Ok(_)) = (self.client.act(&request).await, &result) {
            eprintln!("warning: the success of the rolling restart was not recorded: {error}");
        }
        result
    }
}
