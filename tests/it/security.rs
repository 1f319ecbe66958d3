//! TLS and logins.

pub(crate) mod certificates;
pub(crate) mod chains;
pub(crate) mod generated_permissions;
pub(crate) mod initial_auth;
pub(crate) mod joins;
pub(crate) mod jwt;
pub(crate) mod logins;
pub(crate) mod member_certificates;
pub(crate) mod peer_tls_files;
pub(crate) mod revoked_watches;
pub(crate) mod rotation;
pub(crate) mod routes;
pub(crate) mod strict_verification;
pub(crate) mod tls;
pub(crate) mod web_pages;
