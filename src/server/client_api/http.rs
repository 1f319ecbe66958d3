//! HTTP requests of clients, browsers and other members.

pub(crate) mod abortable_body;
pub mod debug;
pub mod gateway;
mod json_requests;
mod json_responses;
pub mod paths;
pub mod profiles;
pub mod routes;
pub mod websocket;
