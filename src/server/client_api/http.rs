//! HTTP requests of clients, browsers and other members.

mod abortable_body;
pub mod debug;
pub mod gateway;
mod json_converter;
mod json_requests;
mod json_responses;
pub(crate) mod own_chunks;
pub mod paths;
pub mod profiles;
pub mod routes;
pub mod websocket;
