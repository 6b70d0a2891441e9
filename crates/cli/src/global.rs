//! The options that every command accepts.

use std::time::Duration;

use clap::Args;

use crate::client::{Address, Client};
use crate::credentials::{Credentials, UserArguments};
use crate::failure::Failure;
use crate::output::{Format, shell_quote};
use crate::transport::{TlsArguments, Transport};
use crate::{duration, input};

/// Options that every command accepts.
#[derive(Args, Clone, Debug)]
pub(crate) struct GlobalArguments {
    /// Servers to try, in order [default: 127.0.0.1:2379]
    #[arg(long, global = true, value_name = "HOST:PORT,..", help_heading = "Global options")]
    endpoints: Option<String>,
    /// table, json or raw [default: table on a terminal, else raw]
    #[arg(
        short,
        long,
        global = true,
        value_name = "FORMAT",
        value_parser = input::enum_parser::<Format>(),
        hide_possible_values = true,
        env = "ALTHING_OUTPUT",
        hide_env = true,
        help_heading = "Global options"
    )]
    output: Option<Format>,
    /// Request timeout, e.g. 500ms or 2m
    #[arg(
        long,
        global = true,
        value_name = "TIME",
        value_parser = duration::parse,
        default_value = "5s",
        env = "ALTHING_TIMEOUT",
        hide_env = true,
        help_heading = "Global options"
    )]
    timeout: Duration,
    #[command(flatten)]
    user: UserArguments,
    #[command(flatten)]
    pub(crate) tls: TlsArguments,
}

impl GlobalArguments {
    /// Returns the output format, which by default depends on whether standard output is a
    /// terminal.
    pub(crate) fn format(&self) -> Format {
        self.output.unwrap_or_else(Format::automatic)
    }

    /// Returns the timeout of one request.
    pub(crate) const fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Returns whether endpoints are given to Althing. Those of etcdctl do not count.
    pub(crate) fn has_own_endpoints(&self) -> bool {
        self.endpoints.is_some() || input::non_blank_env_variable("ALTHING_ENDPOINTS").is_some()
    }

    /// Returns ` --endpoints LIST` if the command line has that option.
    pub(crate) fn endpoints_option(&self) -> String {
        let option = |list: &String| format!(" --endpoints {}", shell_quote(list));
        self.endpoints.as_ref().map(option).unwrap_or_default()
    }

    /// Builds a cluster client from the options and the environment. May prompt for a password.
    pub(crate) fn client(&self) -> Result<Client, Failure> {
        let sources = [
            ("--endpoints", self.endpoints.clone()),
            ("ALTHING_ENDPOINTS", input::non_blank_env_variable("ALTHING_ENDPOINTS")),
            ("ETCDCTL_ENDPOINTS", input::non_blank_env_variable("ETCDCTL_ENDPOINTS")),
        ];
        let given = sources.into_iter().find_map(|(name, value)| Some((name, value?)));
        let (source, list) = given.unwrap_or_else(|| ("default", "127.0.0.1:2379".to_owned()));
        self.client_for(source, &list)
    }

    /// Like [`Self::client`], for the endpoints in `list`. Errors name `source` as their origin.
    pub(crate) fn client_for(&self, source: &str, list: &str) -> Result<Client, Failure> {
        let (endpoints, is_secure) = Address::parse_endpoints(list).map_err(|cause| {
            Failure::usage(format!("invalid endpoints in {source}")).cause(cause)
        })?;
        let credentials = Credentials::read_or_prompt(&self.user)?;
        let transport = Transport::new(&self.tls, credentials, is_secure)?;
        Ok(Client::new(endpoints, transport, self.timeout))
    }
}
