//! A connection against real and against misbehaving clients.

mod bad_clients;
mod with_h2;
