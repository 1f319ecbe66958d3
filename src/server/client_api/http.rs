//! HTTP requests of clients, browsers and other members.

mod abortable_body;
mod accept_encoding;
pub(crate) mod browsers;
pub(crate) mod debug;
pub mod gateway;
pub mod json;
mod json_converter;
mod json_requests;
mod json_responses;
pub(crate) mod own_chunks;
pub mod paths;
pub(crate) mod profiles;
pub(crate) mod routes;
pub(crate) mod websocket;
