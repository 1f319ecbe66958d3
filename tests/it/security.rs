//! TLS and logins.

pub mod certificates;
pub mod chains;
pub mod initial_auth;
pub mod jwt;
pub mod logins;
pub mod member_certificates;
pub mod peer_tls_files;
pub mod rotation;
pub mod strict_verification;
pub mod tls;
