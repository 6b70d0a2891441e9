//! How clients reach each engine: URLs, TLS, permissions, connection limits and replaced stores.

mod secrets;
