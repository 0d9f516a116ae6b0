//! The arguments of `sempre webhook`.

use clap::Subcommand;

/// `sempre webhook ...`.
#[derive(Debug, Subcommand)]
pub enum WebhookTask {
    /// Add a webhook, or replace its URL
    Add {
        /// Name of the webhook
        name: String,
        /// The http or https URL that receives JSON, such as a Slack incoming webhook, or a mail
        /// server as `smtp://USER:PASSWORD@HOST:PORT?from=ADDRESS&to=ADDRESS`. `-` reads it from
        /// standard input
        url: String,
    },
    /// List the webhooks, with their pending notifications and errors
    List,
    /// Send a test notification from this member
    Test {
        /// Name of the webhook
        name: String,
    },
    /// Remove a webhook
    Remove {
        /// Name of the webhook
        name: String,
    },
}
