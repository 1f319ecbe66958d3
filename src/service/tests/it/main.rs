//! Groups of real servers in one process, on sockets and files.

mod calls;
mod connections;
mod disasters;
mod group;
mod identity;
mod limits;
mod members;
mod stored_data;
mod tls;
mod waits;
