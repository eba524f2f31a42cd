//! How a command gets its [`Client`].

use std::path::PathBuf;

use clap::Args;

use super::{EXIT_USAGE, Failed, remark};
use crate::client::{Client, ClientError};
use crate::config::Config;

/// Which node is asked: the options of every command that asks one.
#[derive(Debug, Args)]
pub(super) struct NodeArgs {
    /// Ask this node [default: FASTPACA_URL, or the one of FASTPACA_LISTEN on this machine].
    #[arg(long, global = true, value_name = "URL")]
    url: Option<String>,

    /// Trust what the certificates in this PEM file signed, for https [default: FASTPACA_TLS_CA].
    #[arg(long, global = true, value_name = "PATH")]
    ca: Option<PathBuf>,
}

impl NodeArgs {
    pub(super) fn client(&self, config: &Config) -> Result<Client, Failed> {
        let setting = if self.url.is_some() { "--url" } else { "FASTPACA_URL" };
        let client = Client::new(self.url.as_deref(), self.ca.as_deref(), config);
        client.map(|client| client.reporting_to(remark)).map_err(|error| match error {
            ClientError::Url(_) | ClientError::NoAuthority => {
                Failed { why: format!("{setting}: {error}"), code: EXIT_USAGE }
            }
            error => error.into(),
        })
    }
}
